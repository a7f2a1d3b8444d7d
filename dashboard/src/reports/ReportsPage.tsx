// Reports of past days: on the screen, on paper, and as files.

import { useEffect, useMemo, useRef, useState } from 'react';

import { useNearTown } from '../addresses/useNearTown';
import { Refused, Unreachable } from '../api/client';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import type { Place } from '../fences/places';
import { dateOf, spanOf } from '../i18n/calendar';
import type { Translate } from '../i18n/text';
import { ReportMail } from '../notifications/ReportMail';
import { go, link, useRoute } from '../route';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { useNow } from '../ui/clock';
import { ErrorText, messageOf } from '../ui/messages';
import { useValue } from '../ui/observable';
import { save } from '../ui/save';
import { Choices } from './Choices';
import { Overview } from './Overview';
import { ReportTable } from './ReportTable';
import { type Subject, TooLarge } from './readEach';
import { type ReportRequest, fitsRequest, queryOfRequest, requestOf } from './request';
import { type Table, tableOf } from './tables';
import { readTracks } from './tracks';
import { type ShownReport, useReport } from './useReport';
import { useReportAddresses } from './useReportAddresses';

export function ReportsPage() {
  const { session } = useShared();
  const { t, zone } = useWords();
  const { query } = useRoute();
  const today = dateOf(useNow(), zone);
  const request = useMemo(() => requestOf(query, today), [query, today]);
  const { isLoaded, groups } = useValue(session.fleet.snapshot);
  // The groups may come later than the vehicles.
  const key = `${queryOfRequest(request)} ${zone} ${groups.includes(request.group)}`;
  const change = (changes: Partial<ReportRequest>) =>
    go(link('reports', null, queryOfRequest({ ...request, ...changes })), { replace: true });
  return (
    <div className="wide reports">
      <div className="title">
        <h1>{t('page.reports')}</h1>
        <ReportMail shown={request} />
      </div>
      <Choices request={request} onChange={change} />
      {isLoaded && <Report key={key} request={request} />}
    </div>
  );
}

function failureOf(problem: unknown, t: Translate): string {
  if (problem instanceof TooLarge) return t('report.tooLarge');
  const isOfNode = problem instanceof Refused || problem instanceof Unreachable;
  return t(isOfNode ? 'report.failed' : 'report.notSaved', { reason: messageOf(problem) });
}

/** The vehicles of this moment: the report is not read again for each new vehicle. */
function useSubject(request: ReportRequest): Subject {
  const { vehicles: chosen, from, to } = request;
  const { session } = useShared();
  const { zone } = useWords();
  const [subject] = useState<Subject>(() => {
    const { keys, vehicles, descriptions } = session.fleet.snapshot.get();
    const matches = (key: string) => fitsRequest(request, descriptions.get(key));
    const wanted = chosen.length ? chosen : keys.filter(matches);
    return {
      vehicles: wanted.flatMap((key) => vehicles.get(key) ?? []),
      span: spanOf(from, to, zone),
    };
  });
  return subject;
}

function Report({ request }: { request: ReportRequest }) {
  const { session } = useShared();
  const { t, format } = useWords();
  const { name, from, to } = request;
  const subject = useSubject(request);
  const { report, share, problem, isWaiting, begin } = useReport(request, subject);
  const { vehicles: order } = subject;
  const { keyForm } = session.fleet;
  const { addressOf, waiting, note } = useReportAddresses(report, { order, keyForm });
  const nearTown = useNearTown(useValue(session.fences));
  const table = useMemo(() => {
    const inWords = (place: Place) => addressOf(place) ?? nearTown(place);
    return report && tableOf(request, report, { order, keyForm, addressOf: inWords, t });
  }, [report, request, order, keyForm, addressOf, nearTown, t]);
  const days = from === to ? format.day(from) : `${format.day(from)} – ${format.day(to)}`;
  const title = `${t(`report.${name}`)}, ${days}`;
  const notes = useNotes(request, subject, report).concat(note ?? []);
  const hasRows = table !== undefined && table.rows.length > 0;
  const isEmpty = table?.rows.length === 0 && report?.log_since === null;
  return (
    <section>
      <div className="title">
        <h2>{title}</h2>
        {report && (
          <Outputs
            request={request}
            subject={subject}
            // Files keep the coordinates, which are exact.
            makeTable={() => tableOf(request, report, { order, keyForm, addressOf, t })}
            notes={[title, ...notes]}
          />
        )}
      </div>
      {report && hasRows && <Overview request={request} report={report} table={table} />}
      <p className="quiet report-notes">{notes.join(' ')}</p>
      <p role="status" className={hasRows && !waiting ? 'hidden' : undefined}>
        {table && (isEmpty ? t('report.empty') : t('report.rows', { count: table.rows.length }))}
        {!table && !isWaiting && t('loading')}
        {waiting > 0 && ` – ${t('address.waiting', { count: waiting })}`}
      </p>
      {!table && !isWaiting && <progress aria-label={t('loading')} value={share} />}
      <ErrorText text={problem ? failureOf(problem, t) : undefined} />
      {isWaiting && (
        <p>
          <button type="button" className="primary" onClick={begin}>
            {t('report.create', { count: subject.vehicles.length })}
          </button>
        </p>
      )}
      {hasRows && <ReportTable name={name} title={title} table={table} />}
    </section>
  );
}

/** The sentences that a reader of the paper or the file needs to understand the rows. */
function useNotes(request: ReportRequest, { vehicles }: Subject, report?: ShownReport) {
  const { session } = useShared();
  const { t, format, zone } = useWords();
  const fence = useValue(session.fences).find((one) => idOf(one) === request.fence);
  const hasMore = report?.isOfFirstVehicles;
  const completeSinceMs = report?.log_since ?? null;
  const { descriptions } = useValue(session.fleet.snapshot);
  const names = request.vehicles.map((key) => descriptions.get(key)?.name ?? key);
  const ofAll = hasMore ? 'report.ofFirst' : request.group ? 'report.ofGroup' : 'report.ofAll';
  const unknown = request.vehicles.filter((key) => !vehicles.some((one) => one.key === key));
  return [
    completeSinceMs !== null && t('history.since', { time: format.dateAndTime(completeSinceMs) }),
    request.vehicles.length
      ? t('report.ofSome', { names: names.join(', ') })
      : t(ofAll, { count: report?.vehicle_count ?? vehicles.length, group: request.group }),
    unknown.length > 0 && t('report.unknown', { names: unknown.join(', ') }),
    request.fence && t('report.inFence', { fence: fence ? nameOf(fence) : request.fence }),
    request.driver && t('report.ofDriver', { driver: request.driver }),
    t(report?.isOfOldNode ? 'report.ofOldNode' : `report.${request.name}.rule`),
    t('zone.note', { zone }),
  ].filter((note): note is string => Boolean(note));
}

interface OutputsProps {
  request: ReportRequest;
  subject: Subject;
  makeTable: () => Table;
  notes: string[];
}

function Outputs({ request, subject, makeTable, notes }: OutputsProps) {
  const { name, from, to } = request;
  const { session } = useShared();
  const words = useWords();
  const { t } = words;
  const [share, setShare] = useState<number | null>(null);
  const [error, setError] = useState<string>();
  const stop = useRef<AbortController>(null);
  useEffect(() => () => stop.current?.abort(), []);
  const make = async (kind: 'csv' | 'xlsx' | 'gpx', signal: AbortSignal) => {
    const { csvOf, gpxOf, xlsxOf } = await import('./files');
    if (kind === 'csv') return csvOf(makeTable(), words);
    if (kind === 'xlsx') return xlsxOf(makeTable(), notes, words);
    const { descriptions } = session.fleet.snapshot.get();
    const view = { zone: words.zone, keyForm: session.fleet.keyForm, descriptions };
    return gpxOf(await readTracks(request, { ...subject, signal, onProgress: setShare }, view));
  };
  const download = async (kind: 'csv' | 'xlsx' | 'gpx') => {
    // The buttons stay enabled, and so keep the focus.
    if (share !== null) return;
    stop.current = new AbortController();
    setShare(0);
    setError(undefined);
    try {
      const file = await make(kind, stop.current.signal);
      save(file, `${kind === 'gpx' ? 'tracks' : name}_${from}_${to}.${kind}`);
    } catch (problem) {
      setError(failureOf(problem, t));
    }
    setShare(null);
  };
  return (
    <div className="tools outputs">
      {share !== null && <progress aria-label={t('loading')} value={share} />}
      <button type="button" onClick={() => print()}>
        <Icon name="print" size={18} /> {t('report.print')}
      </button>
      {(['csv', 'xlsx', 'gpx'] as const).map((kind) => (
        <button
          key={kind}
          type="button"
          title={t(`report.${kind}`)}
          onClick={() => void download(kind)}
        >
          <Icon name="download" size={18} /> {kind.toUpperCase()}
        </button>
      ))}
      <ErrorText text={error} />
    </div>
  );
}
