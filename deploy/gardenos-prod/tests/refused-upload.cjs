// Succeeds if a connection serves another request after a large upload was refused. Run it with the file that is loaded
// into Storage. Like Storage, the server begins to read the body, responds, and reads no more.
'use strict'
const http = require('node:http')
const net = require('node:net')
const { PassThrough } = require('node:stream')

const SIZE = 10_000_000
const server = http.createServer((request, response) => {
  if (request.method !== 'POST') return response.end('second response')
  request.pipe(new PassThrough()).once('readable', () => response.writeHead(400).end())
})
// Storage keeps the connection for 61 s.
server.keepAliveTimeout = 3000

server.listen(0, '127.0.0.1', () => {
  const gateway = net.connect(server.address().port, '127.0.0.1')
  gateway.write(`POST / HTTP/1.1\r\nHost: storage\r\nContent-Length: ${SIZE}\r\n\r\n${'x'.repeat(SIZE)}GET / HTTP/1.1\r\nHost: storage\r\n\r\n`)
  gateway.on('data', (data) => data.includes('second response') && process.exit(0))
  gateway.on('error', () => {}).on('close', () => process.exit(1))
})
