// Four workers insert rows through the pool of node-postgres. The argument is the URL.
const { setTimeout: sleep } = require('timers/promises')
const { Pool } = require('pg')

const log = (error) => console.error(Date.now(), error.message)
const pool = new Pool({ connectionString: process.argv[2], max: 4, connectionTimeoutMillis: 5000 })
pool.on('error', log)
pool.on('connect', (client) => client.on('error', log))

async function work(worker) {
  for (;;) {
    await pool.query('INSERT INTO t DEFAULT VALUES').then(() => console.log(`${Date.now() / 1000} ${worker}`), log)
    await sleep(100)
  }
}

for (const worker of [0, 1, 2, 3]) work(worker)
