// Prints the texts that the node needs for its messages and its reports by mail, as JSON. So a
// sentence is the same in the page and in a mail, and is translated once.

import { Buffer } from 'node:buffer';
import { readdirSync, readFileSync } from 'node:fs';
import process from 'node:process';
import ts from 'typescript';

const WANTED = [
  /^(alert|message|report|about|icon|access\.role)\./,
  /^(unit\.(d|h|min|s)|zone\.note|history\.since|group\.none)$/,
];

const all = { en: {}, de: {}, es: {}, fr: {} };
for (const file of readdirSync('src/i18n/texts').sort()) {
  const source = readFileSync(`src/i18n/texts/${file}`, 'utf8');
  const script = ts.transpile(source, { module: ts.ModuleKind.ESNext });
  const loaded = await import(
    `data:text/javascript;base64,${Buffer.from(script).toString('base64')}`
  );
  for (const [language, texts] of Object.entries(all)) {
    for (const [key, text] of Object.entries(loaded[language])) {
      if (WANTED.some((one) => one.test(key))) texts[key] = text;
    }
  }
}
process.stdout.write(`${JSON.stringify(all, null, 2)}\n`);
