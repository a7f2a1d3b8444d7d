// The rows of a report with their sums. The name of the vehicle leads to that moment on the map.

import { useEffect, useState } from 'react';
import { flushSync } from 'react-dom';

import type { Format } from '../i18n/format';
import { useWords } from '../settings';
import { ScrollArea } from '../ui/ScrollArea';
import { type Measure, type Table, type Value, totalsOf } from './tables';

/** Rows that are added to the screen at once. Paper and files have all of them. */
const ROWS_STEP = 200;

function inWords(value: Value, measure: Measure, format: Format): string {
  if (value === null) return '–';
  if (typeof value === 'string') return measure === 'date' ? format.day(value) : value;
  if (measure === 'time') return format.dateAndTime(value);
  const hasUnit = measure === 'distance' || measure === 'duration' || measure === 'speed';
  return hasUnit ? format[measure](value) : format.number(value);
}

const alignmentOf = (measure: Measure) =>
  ['text', 'date', 'time'].includes(measure) ? measure : 'number';

export function ReportTable({ title, table }: { title: string; table: Table }) {
  const { t, format } = useWords();
  const [count, setCount] = useState(ROWS_STEP);
  const { columns, rows } = table;
  const shown = useIsPrinted() ? rows : rows.slice(0, count);
  const cells = (values: Value[], areSums = false) =>
    columns.slice(1).map(({ title, measure }, at) => (
      <td key={title} className={alignmentOf(measure)}>
        {areSums && values[at + 1] === null ? '' : inWords(values[at + 1]!, measure, format)}
      </td>
    ));
  return (
    <>
      <ScrollArea label={title}>
        <table>
          <thead>
            <tr>
              {columns.map(({ title, measure }) => (
                <th key={title} scope="col" className={alignmentOf(measure)}>
                  {t(title)}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {shown.map(({ values, link }, at) => (
              <tr key={at}>
                <th scope="row">
                  <a href={link}>{values[0]}</a>
                </th>
                {cells(values)}
              </tr>
            ))}
          </tbody>
          <tfoot>
            <tr>
              <th scope="row">{t('report.total')}</th>
              {cells(totalsOf(table), true)}
            </tr>
          </tfoot>
        </table>
      </ScrollArea>
      {shown.length < rows.length && (
        <p className="tools">
          {t('report.part', { shown: shown.length, count: rows.length })}
          <button type="button" onClick={() => setCount(count + ROWS_STEP)}>
            {t('report.moreRows')}
          </button>
        </p>
      )}
    </>
  );
}

function useIsPrinted(): boolean {
  const [isPrinted, setPrinted] = useState(false);
  useEffect(() => {
    // The browser takes the page as it is when this listener returns.
    const before = () => flushSync(() => setPrinted(true));
    const after = () => setPrinted(false);
    addEventListener('beforeprint', before);
    addEventListener('afterprint', after);
    return () => {
      removeEventListener('beforeprint', before);
      removeEventListener('afterprint', after);
    };
  }, []);
  return isPrinted;
}
