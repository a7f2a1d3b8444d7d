// The top of a report: its sums as tiles, and a chart of its days.

import { useMemo } from 'react';

import type { FleetReport } from '../api/types';
import { MEASURES } from '../i18n/format';
import { valueMarks } from '../operations/axes';
import { useWords } from '../settings';
import type { ReportRequest } from './request';
import { barsOf, countOf, listsEvents, totalsOf } from './sums';
import type { Table } from './tables';
import { inWords } from './words';

/** Labels that fit below the bars on a phone. */
const LABELS_MAX = 7;

interface Props {
  request: ReportRequest;
  report: FleetReport;
}

export function Overview({ request, report, table }: Props & { table: Table }) {
  const words = useWords();
  const { t, format } = words;
  const { name, from, to } = request;
  const totals = useMemo(() => totalsOf(table), [table]);
  const sums = table.columns.map(
    ({ title, measure }, at) => [title, inWords(totals[at]!, measure, words)] as const,
  );
  const tiles = new Map(sums.filter(([, sum]) => sum).reverse());
  if (listsEvents(name)) tiles.set(`report.${name}`, format.number(countOf(table)));
  tiles.set('report.vehicles', format.number(table.vehicleCount));
  return (
    <div className="report-overview">
      <dl>
        {[...tiles].map(([title, sum]) => (
          <div key={title}>
            <dt>{t(title)}</dt>
            <dd>{sum}</dd>
          </div>
        ))}
      </dl>
      {from < to && <Bars request={request} report={report} />}
    </div>
  );
}

function Bars({ request, report }: Props) {
  const { t, format, locale, units, zone } = useWords();
  const { bars, areMonths } = useMemo(() => barsOf(request, report, zone), [request, report, zone]);
  const unit = listsEvents(request.name) ? null : MEASURES[units].distance;
  const subject = unit ? `${t('report.length')} (${unit.symbol})` : t(`report.${request.name}`);
  const hasFew = bars.length <= LABELS_MAX;
  const dates = new Intl.DateTimeFormat(locale, {
    timeZone: 'UTC',
    ...(areMonths ? { year: '2-digit' } : { day: 'numeric' }),
    ...(hasFew && !areMonths ? { weekday: 'short' } : { month: 'short' }),
  });
  const shown = bars.map(({ date, value }) => {
    const [label, amount] = [dates.format(Date.parse(date)), value / (unit?.size ?? 1)];
    return { label, amount, text: `${label}: ${format.number(amount)}` };
  });
  const marks = valueMarks(Math.max(...shown.map(({ amount }) => amount)));
  // In percent: the bars stretch with the card, and the labels keep their size.
  const x = (at: number) => `${(100 * at) / bars.length}%`;
  const height = (amount: number) => (100 * amount) / marks.at(-1)!;
  const y = (amount: number) => `${100 - height(amount)}%`;
  return (
    <figure className="chart">
      <figcaption>{t(areMonths ? 'report.perMonth' : 'report.perDay', { subject })}</figcaption>
      <svg role="img" aria-label={shown.map(({ text }) => text).join('; ')}>
        {marks.map((mark) => (
          <g key={mark}>
            <line x2="100%" y1={y(mark)} y2={y(mark)} />
            <text x={-6} y={y(mark)} dy={4} textAnchor="end">
              {format.number(mark)}
            </text>
          </g>
        ))}
        {shown.map(({ label, amount, text }, at) => (
          <g key={at} textAnchor="middle">
            <title>{text}</title>
            <rect
              x={x(at + 0.2)}
              width={x(0.6)}
              y={y(amount)}
              height={`${height(amount)}%`}
              rx={2}
            />
            {hasFew && (
              <text className="amount" x={x(at + 0.5)} y={y(amount)} dy={-4}>
                {format.number(amount)}
              </text>
            )}
            {at % Math.ceil(bars.length / LABELS_MAX) === 0 && (
              <text x={x(at + 0.5)} y="100%" dy={18}>
                {label}
              </text>
            )}
          </g>
        ))}
      </svg>
    </figure>
  );
}
