// The rows of a report with their sums. The name of the vehicle leads to that moment on the map.

import { useEffect, useMemo, useState } from 'react';
import { flushSync } from 'react-dom';

import { useWords } from '../settings';
import { ScrollArea } from '../ui/ScrollArea';
import type { ReportName } from './request';
import { byVehicle, totalsOf } from './sums';
import { type Column, type Measure, type Sorting, type Table, sortedRows } from './tables';
import { inWords, rowInWords } from './words';

/** Rows that are added to the screen at once. Paper and files have all of them. */
const ROWS_STEP = 200;

const alignmentOf = (measure: Measure) =>
  ['text', 'date', 'time'].includes(measure) ? measure : 'number';

/** Amounts and times begin with the highest, and texts with A. */
const firstSorting = (columns: Column[], column: number): Sorting => ({
  column,
  isDescending: columns[column]!.measure !== 'text',
});

interface Props {
  title: string;
  table: Table;
}

export function ReportTable({ name, title, table }: Props & { name: ReportName }) {
  const { t } = useWords();
  const [isByVehicle, setByVehicle] = useState(false);
  const shown = useMemo(
    () => (isByVehicle ? byVehicle(name, table) : table),
    [isByVehicle, name, table],
  );
  return (
    <>
      {table.rows[0]?.vehicleId && (
        <div className="chips outputs">
          {[false, true].map((value) => (
            <button
              key={String(value)}
              type="button"
              className="chip"
              aria-pressed={value === isByVehicle}
              onClick={() => setByVehicle(value)}
            >
              {t(value ? 'report.byVehicle' : 'report.allRows')}
            </button>
          ))}
        </div>
      )}
      <SortedTable key={String(isByVehicle)} title={title} table={shown} />
    </>
  );
}

interface SortProps {
  columns: Column[];
  sorting: Sorting | null;
  onSort: (sorting: Sorting) => void;
}

function Titles({ columns, sorting, onSort }: SortProps) {
  const { t } = useWords();
  return columns.map(({ title, measure }, at) => {
    const own = sorting?.column === at ? sorting : undefined;
    const next = own ? { ...own, isDescending: !own.isDescending } : firstSorting(columns, at);
    return (
      <th
        key={title}
        scope="col"
        className={alignmentOf(measure)}
        aria-sort={own && (own.isDescending ? 'descending' : 'ascending')}
      >
        <button
          type="button"
          aria-label={t('report.sortBy', { title: t(title) })}
          onClick={() => onSort(next)}
        >
          {t(title)}
        </button>
      </th>
    );
  });
}

/** The cards of a phone have no titles to click. */
function SortSelect({ columns, sorting, onSort }: SortProps) {
  const { t } = useWords();
  return (
    <select
      className="phone-only"
      aria-label={t('report.order')}
      value={sorting?.column ?? 0}
      onChange={({ target }) => onSort(firstSorting(columns, Number(target.value)))}
    >
      {columns.map(({ title }, at) => (
        <option key={title} value={at}>
          {t('report.sortBy', { title: t(title) })}
        </option>
      ))}
    </select>
  );
}

function SortedTable({ title, table }: Props) {
  const words = useWords();
  const { t } = words;
  const [count, setCount] = useState(ROWS_STEP);
  const [sorting, setSorting] = useState<Sorting | null>(null);
  const { columns } = table;
  const rows = useMemo(
    () => (sorting ? sortedRows(table.rows, sorting) : table.rows),
    [table, sorting],
  );
  const totals = useMemo(() => totalsOf(table), [table]);
  const shown = useIsPrinted() ? rows : rows.slice(0, count);
  const cells = (texts: string[]) =>
    columns.slice(1).map(({ title, measure }, at) => (
      <td key={title} className={alignmentOf(measure)} data-column={title} data-title={t(title)}>
        {texts[at + 1]}
      </td>
    ));
  return (
    <>
      <SortSelect columns={columns} sorting={sorting} onSort={setSorting} />
      <ScrollArea label={title}>
        <table className="row-cards">
          <thead>
            <tr>
              <Titles columns={columns} sorting={sorting} onSort={setSorting} />
            </tr>
          </thead>
          <tbody>
            {shown.map(({ values, link }, at) => (
              <tr key={at}>
                <th scope="row">{link ? <a href={link}>{values[0]}</a> : values[0]}</th>
                {cells(rowInWords(values, columns, words))}
              </tr>
            ))}
          </tbody>
          <tfoot>
            <tr>
              <th scope="row">{t('report.total')}</th>
              {cells(totals.map((sum, at) => inWords(sum, columns[at]!.measure, words)))}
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
