// The fleet: all vehicles as a list beside the map, and the details of the chosen one.

import { memo, useEffect, useMemo, useState } from 'react';

import type { DescribedVehicle } from '../api/types';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { go, link, useRoute } from '../route';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { SearchField } from '../ui/SearchField';
import { StatusMark } from '../ui/StatusMark';
import { VirtualList } from '../ui/VirtualList';
import { useNow } from '../ui/clock';
import { useValue } from '../ui/observable';
import { DescribeButton } from '../vehicles/About';
import { GroupSelect } from '../vehicles/GroupSelect';
import { Jobs } from '../vehicles/Jobs';
import { VehicleFiles } from '../vehicles/VehicleFiles';
import { VehicleIcon } from '../vehicles/VehicleIcon';
import { FirstVehicle } from './FirstVehicle';
import { VehicleDetails } from './VehicleDetails';
import { WhyMissing } from './WhyMissing';
import { type Snapshot, boxOfAll, search } from './fleet';
import { type Status, type Vehicle, labelOf, statusOf } from './vehicle';
import { fenceNames, shortly } from './words';

const ROW_PX = 56;
const STATUSES: Status[] = ['moving', 'parked', 'offline'];

export function FleetPage() {
  const { session, map } = useShared();
  const { item, query } = useRoute();
  const snapshot = useValue(session.fleet.snapshot);
  const chosen = item ? snapshot.vehicles.get(item) : undefined;
  const marked = query.has('at') ? null : item;
  useEffect(() => {
    map?.choose(marked);
    return () => map?.choose(null);
  }, [map, marked]);
  if (query.has('file')) return <VehicleFiles />;
  if (query.has('jobs')) return <Jobs />;
  const isEmpty = !snapshot.keys.length && !snapshot.silent.length;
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
  const fences = useValue(session.fences);
  const found = useMemo(() => {
    const { keys, silent, vehicles, descriptions } = snapshot;
    return search({ ...snapshot, keys: keys.concat(silent) }, text, status, fences).filter(
      (key) =>
        (!fence || vehicles.get(key)?.fences.includes(fence)) &&
        (!group || descriptions.get(key)?.group === group),
    );
  }, [snapshot, text, status, fences, fence, group]);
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
      <div className="panel-top">
        <ListTitle snapshot={snapshot} />
        <SearchField
          label={t('fleet.search')}
          value={text}
          onChange={setText}
          onEnter={() => found.length === 1 && open(found[0]!)}
        />
        <GroupSelect value={group} none={t('group.all')} onChange={chooseGroup} />
        {fence && <OnlyInFence id={fence} />}
        <StatusFilter counts={snapshot.counts} status={status} onChange={setStatus} />
        <p className="quiet" role="status">
          {snapshot.isLoaded ? t('fleet.count', { count: found.length }) : t('loading')}
          {hasMore && ` – ${t('fleet.more')}`}
        </p>
        {snapshot.isLoaded && !found.length && !status && !fence && <WhyMissing name={text} />}
      </div>
      <VirtualList
        label={t('page.fleet')}
        items={found}
        rowPx={ROW_PX}
        keyOf={(key) => key}
        chosen={null}
        onChoose={open}
      >
        {(key) => (
          <Row vehicle={snapshot.vehicles.get(key)} description={snapshot.descriptions.get(key)} />
        )}
      </VirtualList>
    </>
  );
}

function ListTitle({ snapshot }: { snapshot: Snapshot }) {
  const { map } = useShared();
  const { t } = useWords();
  return (
    <div className="title">
      <h1>{t('page.fleet')}</h1>
      <DescribeButton of={null} />
      <a
        className="plain"
        href={link('fleet', null, 'file')}
        title={t('table.title')}
        aria-label={t('table.title')}
      >
        <Icon name="table" />
      </a>
      <a
        className="plain"
        href={link('fleet', null, 'jobs')}
        title={t('job.title')}
        aria-label={t('job.title')}
      >
        <Icon name="send" />
      </a>
      <button
        type="button"
        className="plain"
        title={t('fleet.showAll')}
        aria-label={t('fleet.showAll')}
        onClick={() => map?.fit(boxOfAll(snapshot.vehicles))}
      >
        <Icon name="all" />
      </button>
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

interface RowProps {
  vehicle: Vehicle | undefined;
  description: DescribedVehicle | undefined;
}

/** Drawn again only if its own vehicle has changed. */
const Row = memo(function Row({ vehicle, description }: RowProps) {
  const { session } = useShared();
  const { t, format } = useWords();
  const now = useNow();
  const fences = useValue(session.fences);
  if (!vehicle && !description) return null;
  const state = vehicle
    ? [shortly(vehicle, t, format, now), ...fenceNames(vehicle, fences).slice(0, 2)]
    : [t('about.silent')];
  return (
    <>
      <StatusMark status={vehicle ? statusOf(vehicle) : 'offline'} label />
      <span className="row-text">
        <b>{vehicle ? labelOf(vehicle) : (description?.name ?? description?.device)}</b>
        <span className="quiet">{[description?.plate, ...state].filter(Boolean).join(' · ')}</span>
      </span>
      <VehicleIcon icon={description?.icon} />
    </>
  );
});
