// node purge.cjs TIME: deletes the files that Storage asked to delete before TIME, in seconds since 1970, unless a row
// still refers to them. Standard input has the output of objects.sql, taken after TIME.
//
// A file is never deleted merely because it has no row: the database may be empty, or restored to an earlier time.
'use strict'
const fs = require('node:fs')
const { basename, dirname, join, resolve } = require('node:path')
const { createInterface } = require('node:readline')
const { files, requests } = require('./delay-deletions.cjs')

function dueLists(time) {
  const lists = fs.existsSync(requests) ? fs.readdirSync(requests).map((name) => join(requests, name)) : []
  return lists.filter((list) => fs.statSync(list).mtimeMs < time * 1000)
}

function requestedPaths(list) {
  return fs.readFileSync(list, 'utf8').split('\n').flatMap((line) => {
    try {
      return [resolve(JSON.parse(line))]
    } catch {
      return []
    }
  })
}

// With TUS_USE_FILE_VERSION_SEPARATOR, the version is a suffix of the name.
const versionOf = (path) => basename(path).split('-$v-').pop()

async function withoutRows(paths) {
  const unused = new Set([...paths, ...paths.map(versionOf)])
  let complete = false
  for await (const line of createInterface({ input: process.stdin })) {
    complete = line === 'end'
    if (complete) continue
    const [bucket, name, version] = JSON.parse(line)
    // Files of early versions of Storage have no version.
    unused.delete(version || join(files, bucket ?? '', name ?? ''))
  }
  if (!complete) throw new Error('the list of stored files is incomplete: nothing was deleted')
  return paths.filter((path) => unused.has(path) && unused.has(versionOf(path)))
}

function isFile(path) {
  try {
    return fs.lstatSync(path).isFile()
  } catch {
    return false
  }
}

function remove(path) {
  fs.unlinkSync(path)
  try {
    for (let directory = dirname(path); directory.startsWith(files); directory = dirname(directory)) fs.rmdirSync(directory)
  } catch (error) {
    if (error.code !== 'ENOTEMPTY' && error.code !== 'ENOENT') throw error
  }
}

async function main() {
  const lists = dueLists(Number(process.argv[2]))
  const requested = [...new Set(lists.flatMap(requestedPaths))].filter((path) => path.startsWith(files) && isFile(path))
  const obsolete = await withoutRows(requested)
  obsolete.forEach(remove)
  lists.forEach((list) => fs.unlinkSync(list))
  console.log(`==> deleted ${obsolete.length} files, and kept ${requested.length - obsolete.length} that the database still lists`)
}

main().catch((error) => {
  console.error(`error: ${error.message}`)
  process.exit(1)
})
