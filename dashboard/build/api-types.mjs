// Reads the OpenAPI document from standard input, and prints src/api/schemas.ts: the types of the
// schemas that the sources name. The descriptions stay in the document.

import { readdirSync, readFileSync } from 'node:fs';
import process from 'node:process';
import { json } from 'node:stream/consumers';
import openapiTS, { astToString } from 'openapi-typescript';
import { format, resolveConfig } from 'prettier';

const TARGET = 'src/api/schemas.ts';
const HEADER = '// Written by `scripts/dashboard types` from /openapi.json. Do not edit.\n\n';

const { components, ...document } = await json(process.stdin);
const schemas = {};

function addNamed(text, pattern) {
  for (const [, name] of text.matchAll(pattern)) {
    if (name in schemas) continue;
    schemas[name] = components.schemas[name];
    if (!schemas[name]) throw new Error(`the OpenAPI document has no schema ${name}`);
    addNamed(JSON.stringify(schemas[name]), /#\/components\/schemas\/(\w+)/g);
  }
}

for (const file of readdirSync('src', { recursive: true }).sort()) {
  if (/\.tsx?$/.test(file)) addNamed(readFileSync(`src/${file}`, 'utf8'), /Schemas\['(\w+)'\]/g);
}
const nodes = await openapiTS({ ...document, paths: {}, components: { schemas } });
const types = nodes.filter((node) => node.name?.text === 'components');
const text = astToString(types, { formatOptions: { removeComments: true } });
const options = { ...(await resolveConfig(TARGET)), filepath: TARGET };
process.stdout.write(await format(HEADER + text, options));
