// A report as CSV and XLSX, and tracks as GPX. The page loads this file when it is needed first.

// The other exports start workers from texts, which the security policy of the page forbids.
import writeExcelFile, { type Cell } from 'write-excel-file/universal-single-thread';

import type { Fix } from '../api/types';
import { distanceM } from '../geo/geo';
import { offsetMs, timestampOf } from '../i18n/calendar';
import { MEASURES } from '../i18n/format';
import { csvMarksOf } from '../i18n/locale';
import type { Words } from '../i18n/words';
import { totalsOf } from './sums';
import type { Column, Measure, Table, Value } from './tables';
import type { Track } from './tracks';

const COLUMN_CHARACTERS = 24;
const MINUTE_MS = 60_000;
/** A vehicle has stopped if it has stayed so near to one place for so long. */
const STOP = { radiusM: 100, ms: 5 * MINUTE_MS };
/** A silent vehicle is assumed to need this time for each metre, and to stand for the rest. */
const UNSEEN_MS_PER_M = 100;

/** The unit of a measure in files, and its size in the unit of the tables. */
function unitOf(measure: Measure, { units }: Words): { symbol: string; size: number } | null {
  if (measure === 'duration') return { symbol: 'min', size: MINUTE_MS };
  return measure === 'distance' || measure === 'speed' ? MEASURES[units][measure] : null;
}

function titleOf({ title, measure }: Column, words: Words): string {
  const unit = unitOf(measure, words);
  return unit ? `${words.t(title)} (${unit.symbol})` : words.t(title);
}

const amountOf = (value: number, measure: Measure, words: Words): number =>
  Number((value / (unitOf(measure, words)?.size ?? 1)).toFixed(3));

/**
 * Devices choose their own names, and spreadsheets run a field that begins like a formula. An
 * apostrophe makes it a text. A spreadsheet may use another separator, so each part counts.
 */
function csvText(text: string): string {
  const isCoordinates = /^-?[\d.]+, -?[\d.]+$/.test(text);
  const harmless = isCoordinates ? text : text.replace(/(?<=^|[,;\t\r\n])(?=[\s"]*[=+\-@])/g, "'");
  return `"${harmless.replaceAll('"', '""')}"`;
}

/** RFC 4180, with the marks of the locale. Excel needs the byte order mark to read UTF-8. */
export function csvOf({ columns, rows }: Table, words: Words): Blob {
  const { separator, decimal } = csvMarksOf(words.locale);
  const field = (value: Value, at: number) => {
    const { measure } = columns[at]!;
    if (typeof value !== 'number') return value === null ? '' : csvText(value);
    if (measure === 'time') return timestampOf(value, words.zone);
    return String(amountOf(value, measure, words)).replace('.', decimal);
  };
  const lines = [
    columns.map((column) => csvText(titleOf(column, words))),
    ...rows.map(({ values }) => values.map(field)),
  ].map((fields) => `${fields.join(separator)}\r\n`);
  return new Blob(['\ufeff', ...lines], { type: 'text/csv' });
}

/** `notes` say which period and vehicles the report has, and stand on a sheet of their own. */
export function xlsxOf(table: Table, notes: string[], words: Words): Promise<Blob> {
  const { columns, rows } = table;
  const cell = (value: Value, at: number): Cell => {
    const { measure } = columns[at]!;
    if (value === null) return null;
    if (measure === 'date') return { value: new Date(value), format: 'yyyy-mm-dd' };
    if (typeof value === 'string') return value;
    if (measure !== 'time') return amountOf(value, measure, words);
    // A cell has no time zone, so it gets the time that the clocks showed.
    return { value: new Date(value + offsetMs(value, words.zone)), format: 'yyyy-mm-dd hh:mm:ss' };
  };
  const titles = columns.map((one): Cell => ({ value: titleOf(one, words), fontWeight: 'bold' }));
  const totals = totalsOf(table).map((sum, at): Cell => {
    if (at === 0) return { value: words.t('report.total'), fontWeight: 'bold' };
    if (typeof sum !== 'number') return null;
    return { value: amountOf(sum, columns[at]!.measure, words), fontWeight: 'bold' };
  });
  return writeExcelFile([
    {
      sheet: words.t('report.sheet'),
      // The empty row keeps the sums out of the range that is sorted.
      data: [titles, ...rows.map(({ values }) => values.map(cell)), [], totals],
      columns: columns.map(() => ({ width: COLUMN_CHARACTERS })),
      stickyRowsCount: 1,
      autoFilter: {
        from: { row: 1, column: 1 },
        to: { row: rows.length + 1, column: columns.length },
      },
    },
    { sheet: words.t('report.notes'), data: notes.map((note) => [note]) },
  ]).toBlob();
}

/** XML has no way to write most control characters. */
const xmlText = (text: string) =>
  text
    .replace(/[\p{Cc}\ufffe\uffff]/gu, ' ')
    .replace(/[&<>]/g, (character) => `&#${character.charCodeAt(0)};`);

/** A segment for each way up to the end of its stop. The next one begins at that place. */
function segmentsOf(points: Fix[]): Fix[][] {
  const segments: Fix[][] = [[]];
  let arrival = points[0]!;
  for (const point of points) {
    const segment = segments.at(-1)!;
    const wayM = distanceM([arrival.lon, arrival.lat], [point.lon, point.lat]);
    if (wayM > STOP.radiusM) {
      const leftMs = Math.max(segment.at(-1)!.ts, point.ts - wayM * UNSEEN_MS_PER_M);
      if (leftMs - arrival.ts >= STOP.ms && arrival !== segment[0])
        segments.push(segment.slice(-1));
      arrival = point;
    }
    segments.at(-1)!.push(point);
  }
  return segments;
}

/** GPX 1.1, with one track for each vehicle that has positions. */
export function gpxOf(tracks: Track[]): Blob {
  const point = ({ lat, lon, ts, alt_m }: Fix) =>
    // The schema has no exponents, and no longitude of 180°.
    `<trkpt lat="${lat.toFixed(7)}" lon="${(lon === 180 ? -180 : lon).toFixed(7)}">` +
    (alt_m === undefined ? '' : `<ele>${alt_m.toFixed(1)}</ele>`) +
    `<time>${new Date(ts).toISOString()}</time></trkpt>\n`;
  const segment = (points: Fix[]) => `<trkseg>\n${points.map(point).join('')}</trkseg>`;
  const track = ({ name, device, points }: Track) =>
    `<trk><name>${xmlText(name)}</name><src>${xmlText(device)}</src>` +
    `${segmentsOf(points).map(segment).join('')}</trk>\n`;
  const parts = [
    '<?xml version="1.0" encoding="UTF-8"?>\n',
    '<gpx version="1.1" creator="Meridian" xmlns="http://www.topografix.com/GPX/1/1">\n',
    ...tracks.filter(({ points }) => points.length).map(track),
    '</gpx>\n',
  ];
  return new Blob(parts, { type: 'application/gpx+xml' });
}
