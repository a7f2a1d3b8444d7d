// The fleet: all vehicles as a list beside the map, and the details of the chosen one.

import { useEffect, useMemo, useState } from 'react';

import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { go, link, useRoute } from '../route';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { SearchField } from '../ui/SearchField';
import { StatusMark } from '../ui/StatusMark';
import { VirtualList } from '../ui/VirtualList';
import { useValue } from '../ui/observable';
import { DescribeButton } from '../vehicles/About';
import { GroupSelect } from '../vehicles/GroupSelect';
import { Jobs } from '../vehicles/Jobs';
import { VehicleFiles } from '../vehicles/VehicleFiles';
import { FirstVehicle } from './FirstVehicle';
import { VehicleDetails } from './VehicleDetails';
import { VehicleRow } from './VehicleRow';
import { WhyMissing } from './WhyMissing';
import { useCritical } from './critical';
import { type Snapshot, search } from './fleet';
import type { Status } from './vehicle';
import './fleet.css';

const ROW_PX = 56;
const STATUSES: Status[] = ['moving', 'parked', 'offline'];

export function FleetPage() {
  const { session, map } = useShared();
  const { item, query } = useRoute();
  const snapshot = useValue(session.fleet.snapshot);
  const critical = useCritical();
  const chosen = item ? snapshot.vehicles.get(item) : undefined;
  const marked = query.has('at') ? null : item;
  useEffect(() => {
    map?.choose(marked);
    return () => map?.choose(null);
  }, [map, marked]);
  if (query.has('file')) return <VehicleFiles />;
  if (query.has('jobs')) return <Jobs />;
  const isEmpty = !snapshot.keys.length && !snapshot.silent.length && !critical.size;
  if (snapshot.isLoaded && isEmpty && !item) return <FirstVehicle />;
  if (item && (chosen || snapshot.isLoaded)) {
    return (
      <VehicleDetails
        key={item}
        name={item}
        vehicle={chosen}
        description={snapshot.descriptions.get(item)}
      />
    );
  }
  return (
    <VehicleList snapshot={snapshot} fence={query.get('fence')} group={query.get('group') ?? ''} />
  );
}

interface ListProps {
  snapshot: Snapshot;
  /** With the id of a fence, only the vehicles inside. */
  fence: string | null;
  /** Empty for all groups. */
  group: string;
}

function VehicleList({ snapshot, fence, group }: ListProps) {
  const { session } = useShared();
  const { t } = useWords();
  const hasMore = useValue(session.hasMoreVehicles);
  const [text, setText] = useState('');
  const [status, setStatus] = useState<Status | null>(null);
  const critical = useCritical();
  const { found, listed } = useFound({ snapshot, fence, group }, text, status);
  const open = (key: string) => go(link('fleet', key));
  const chooseGroup = (chosen: string) => {
    const query = new URLSearchParams({
      ...(fence && { fence }),
      ...(chosen && { group: chosen }),
    });
    go(link('fleet', null, query.toString()), { replace: true });
  };
  return (
    <>
      <div className="panel-top fleet-top">
        <div className="title">
          <h1>{t('page.fleet')}</h1>
          <p className="quiet" role="status">
            {snapshot.isLoaded ? t('fleet.count', { count: found.length }) : t('loading')}
          </p>
          <DescribeButton of={null} />
        </div>
        <div className="fleet-search">
          <SearchField
            label={t('fleet.search')}
            hint={snapshot.groups.length ? t('fleet.search.short') : undefined}
            value={text}
            onChange={setText}
            onEnter={() => found.length === 1 && open(found[0]!)}
          />
          <GroupSelect value={group} none={t('group.all')} onChange={chooseGroup} />
        </div>
        {fence && <OnlyInFence id={fence} />}
        <StatusFilter counts={snapshot.counts} status={status} onChange={setStatus} />
        {hasMore && <p className="quiet">{t('fleet.more')}</p>}
        {snapshot.isLoaded && !found.length && !status && !fence && <WhyMissing name={text} />}
      </div>
      <VirtualList
        label={t('page.fleet')}
        items={listed}
        rowPx={ROW_PX}
        keyOf={(key) => key}
        chosen={null}
        onChoose={open}
      >
        {(key) => (
          <VehicleRow
            vehicleKey={key}
            criticalCount={critical.get(key)?.length ?? 0}
            vehicle={snapshot.vehicles.get(key)}
            description={snapshot.descriptions.get(key)}
          />
        )}
      </VirtualList>
      <FleetTools />
    </>
  );
}

/** The vehicles that pass the filters, and the rows of the list, which begin with critical ones. */
function useFound({ snapshot, fence, group }: ListProps, text: string, status: Status | null) {
  const fences = useValue(useShared().session.fences);
  const critical = useCritical();
  return useMemo(() => {
    const { keys, silent, vehicles, descriptions } = snapshot;
    const found = search({ ...snapshot, keys: keys.concat(silent) }, text, status, fences).filter(
      (key) =>
        (!fence || vehicles.get(key)?.fences.includes(fence)) &&
        (!group || descriptions.get(key)?.group === group),
    );
    // No filter hides them. A typed name does, or many alarms would bury the wanted vehicle.
    const first = search({ ...snapshot, keys: [...critical.keys()] }, text, null, fences);
    return { found, listed: first.concat(found.filter((key) => !critical.has(key))) };
  }, [snapshot, text, status, fences, fence, group, critical]);
}

function FleetTools() {
  const { t } = useWords();
  return (
    <div className="fleet-tools">
      <a className="button small" href={link('fleet', null, 'file')}>
        <Icon name="table" size={18} /> {t('table.title')}
      </a>
      <a className="button small" href={link('fleet', null, 'jobs')}>
        <Icon name="send" size={18} /> {t('job.title')}
      </a>
    </div>
  );
}

function OnlyInFence({ id }: { id: string }) {
  const { session } = useShared();
  const { t } = useWords();
  const fence = useValue(session.fences).find((one) => idOf(one) === id);
  return (
    <p>
      {t('fleet.inFence', { fence: fence ? nameOf(fence) : id })}{' '}
      <a href={link('fleet')}>{t('fleet.everywhere')}</a>
    </p>
  );
}

interface StatusFilterProps {
  counts: Snapshot['counts'];
  status: Status | null;
  onChange: (status: Status | null) => void;
}

function StatusFilter({ counts, status, onChange }: StatusFilterProps) {
  const { t, format } = useWords();
  return (
    <div className="chips" role="group" aria-label={t('fleet.states')}>
      {STATUSES.map((one) => (
        <button
          key={one}
          type="button"
          className="chip"
          aria-pressed={status === one}
          onClick={() => onChange(status === one ? null : one)}
        >
          <StatusMark status={one} /> {t(`status.${one}`)} <b>{format.number(counts[one])}</b>
        </button>
      ))}
    </div>
  );
}
