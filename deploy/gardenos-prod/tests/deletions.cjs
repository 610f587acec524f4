// Deletes files as the versions of Storage do, with storage/delay-deletions.cjs loaded, and then purges them.
'use strict'
const assert = require('node:assert')
const { execFileSync } = require('node:child_process')
const { randomUUID } = require('node:crypto')
const { existsSync, mkdirSync, writeFileSync } = require('node:fs')
const { dirname, join } = require('node:path')
const { files } = require('../storage/delay-deletions.cjs')
const fs = require('node:fs/promises')

function stored(name) {
  const path = join(files, name)
  mkdirSync(dirname(path), { recursive: true })
  writeFileSync(path, 'content')
  return path
}

async function main() {
  const module = await import('node:fs/promises')
  const delayed = []
  for (const remove of [(path) => fs.rm(path, { force: true }), fs.unlink, module.unlink]) {
    const version = `letters/a.txt/${randomUUID()}`
    const description = stored(`${version}.json`)
    for (const path of [stored(version), stored(`letters/without-version-${delayed.length}`)]) {
      await remove(path)
      assert(existsSync(path), `${path} is deleted at once`)
      delayed.push(path)
    }
    assert(!existsSync(description), 'a deleted resumable upload seems complete')
  }
  for (const path of [stored(`letters/a.txt/.${randomUUID()}.tmp`), stored('../../multiparts/part')]) {
    await fs.unlink(path)
    assert(!existsSync(path), `${path} is kept, although no row can refer to it`)
  }
  await assert.rejects(fs.unlink(join(files, 'letters/absent')), { code: 'ENOENT' })
  await assert.rejects(fs.unlink(join(files, 'letters')), { code: 'EISDIR' })
  execFileSync(process.execPath, [join(__dirname, '../storage/purge.cjs'), String(Date.now() / 1000 + 60)], { input: 'end\n' })
  assert.deepStrictEqual(delayed.filter(existsSync), [])
}

main().catch((error) => {
  console.error(`error: ${error.message}`)
  process.exit(1)
})
