// Copies lockd.proto into the package. Outside a clone of lockd, the copy must already be there.

import { accessSync, copyFileSync, existsSync } from 'node:fs'

const original = new URL('../../../lockd/proto/lockd.proto', import.meta.url)
const copy = new URL('./lockd.proto', import.meta.url)

if (existsSync(original)) copyFileSync(original, copy)
else accessSync(copy)
