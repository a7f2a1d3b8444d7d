// Prints the texts that the node needs for its messages and its reports by mail, as JSON. So a
// sentence is the same in the page and in a mail, and is translated once.

import { Buffer } from 'node:buffer';
import { readFileSync } from 'node:fs';
import process from 'node:process';
import ts from 'typescript';

const REPORTS = 'trips|stops|distance|visits|speeding|groups';
const COLUMNS =
  'vehicle|fence|day|time|place|departure|arrival|origin|destination|entered|left|duration|' +
  'vehicles|driving|length|limit|speed';
const WANTED = [
  /^(alert|message)\./,
  /^(unit\.(d|h|min|s)|zone\.note|history\.since|about\.(plate|group)|group\.none)$/,
  new RegExp(`^report\\.((${REPORTS})(\\.rule)?|${COLUMNS}|total|empty|inFence)$`),
];

const all = {};
for (const language of ['en', 'de', 'es', 'fr']) {
  const source = readFileSync(`src/i18n/${language}.ts`, 'utf8');
  const script = ts.transpile(source, { module: ts.ModuleKind.ESNext });
  const loaded = await import(
    `data:text/javascript;base64,${Buffer.from(script).toString('base64')}`
  );
  const texts = Object.entries(loaded[language]);
  all[language] = Object.fromEntries(texts.filter(([key]) => WANTED.some((one) => one.test(key))));
}
process.stdout.write(`${JSON.stringify(all, null, 2)}\n`);
