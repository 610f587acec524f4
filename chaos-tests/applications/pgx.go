// Four workers insert rows through the pool of pgx 4. The argument is the connection string.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v4/pgxpool"
)

func main() {
	pool, err := pgxpool.Connect(context.Background(), os.Args[1]+" pool_max_conns=4")
	if err != nil {
		log.Fatal(err)
	}
	for worker := 0; worker < 4; worker++ {
		go work(pool, worker)
	}
	select {}
}

func work(pool *pgxpool.Pool, worker int) {
	for {
		if _, err := pool.Exec(context.Background(), "INSERT INTO t DEFAULT VALUES"); err != nil {
			log.Print(err)
		} else {
			fmt.Printf("%.3f %d\n", float64(time.Now().UnixMilli())/1000, worker)
		}
		time.Sleep(100 * time.Millisecond)
	}
}
