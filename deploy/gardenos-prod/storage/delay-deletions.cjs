// Loaded into Supabase's Storage: records its requests to delete stored files, which purge.cjs carries out later.
//
// In an overwrite, Storage deletes the old version before COMMIT, and the new version if COMMIT fails. A change of
// leader between the two would otherwise destroy both.
'use strict'
const fs = require('node:fs/promises')
const { join } = require('node:path')

const { FILE_STORAGE_BACKEND_PATH: volume, GLOBAL_S3_BUCKET: bucket, TENANT_ID: tenant } = process.env
const files = join(volume, bucket, tenant, '/')
const requests = join(volume, 'deletions')
const { rm, unlink } = fs
const endsInVersion = /[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/
// An upload before its rename, to which no row can refer.
const unfinished = /\/\.[0-9a-f-]{36}\.tmp$/

function unlessAbsent(error) {
  if (!['ENOENT', 'ENOTDIR', 'EISDIR'].includes(error.code)) throw error
}

const isStored = (path) => String(path).startsWith(files) && !unfinished.test(path)

async function record(path) {
  await fs.mkdir(requests, { recursive: true })
  // One list per minute, so that no list is purged while it grows. The newline ends a line that a crash has cut short.
  await fs.appendFile(join(requests, String(Math.floor(Date.now() / 60000))), '\n' + JSON.stringify(String(path)))
  // While the description of a resumable upload exists, its client takes the undeleted file for a completed upload.
  if (endsInVersion.test(path)) await unlink(`${path}.json`).catch(unlessAbsent)
}

// Storage 1.74 deletes with rm, and 1.89 with unlink. It relies on unlink's errors for a directory and for an absent file.
fs.rm = (path, options) => (isStored(path) ? record(path) : rm(path, options))
fs.unlink = async (path) => (isStored(path) && !(await fs.lstat(path)).isDirectory() ? record(path) : unlink(path))
require('node:module').syncBuiltinESMExports()

module.exports = { files, requests }
