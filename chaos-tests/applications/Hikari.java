import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import java.util.concurrent.locks.LockSupport;

/** Four workers insert rows through HikariCP. The argument is the JDBC URL. */
public class Hikari {
    public static void main(String[] arguments) {
        var pool = new HikariDataSource();
        pool.setJdbcUrl(arguments[0]);
        pool.setUsername(System.getenv("PGUSER"));
        pool.setPassword(System.getenv("PGPASSWORD"));
        pool.setMaximumPoolSize(4);
        pool.setValidationTimeout(1000);
        pool.setConnectionTimeout(2000);
        for (int number = 0; number < 4; number++) {
            int worker = number;
            new Thread(() -> work(pool, worker)).start();
        }
    }

    static void work(HikariDataSource pool, int worker) {
        while (true) {
            try (var connection = pool.getConnection(); var statement = connection.createStatement()) {
                statement.execute("INSERT INTO t DEFAULT VALUES");
                System.out.println(System.currentTimeMillis() / 1000.0 + " " + worker);
            } catch (SQLException error) {
                System.err.println(System.currentTimeMillis() + " " + error);
            }
            LockSupport.parkNanos(100_000_000);
        }
    }
}
