// The fleet: all vehicles as a list beside the map, and the details of the chosen one.

import { memo, useEffect, useMemo, useState } from 'react';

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
import { FirstVehicle } from './FirstVehicle';
import { VehicleDetails } from './VehicleDetails';
import { WhyMissing } from './WhyMissing';
import { type Snapshot, boxOfAll, search } from './fleet';
import { type Status, type Vehicle, statusOf } from './vehicle';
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
  if (snapshot.isLoaded && !snapshot.keys.length && !item) return <FirstVehicle />;
  if (item && (chosen || snapshot.isLoaded)) {
    return <VehicleDetails key={item} name={item} vehicle={chosen} />;
  }
  return <VehicleList snapshot={snapshot} fence={query.get('fence')} />;
}

/** With the id of a `fence`, only the vehicles inside. */
function VehicleList({ snapshot, fence }: { snapshot: Snapshot; fence: string | null }) {
  const { session, map } = useShared();
  const { t } = useWords();
  const hasMore = useValue(session.hasMoreVehicles);
  const [text, setText] = useState('');
  const [status, setStatus] = useState<Status | null>(null);
  const fences = useValue(session.fences);
  const found = useMemo(() => {
    const keys = search(snapshot, text, status, fences);
    return fence ? keys.filter((key) => snapshot.vehicles.get(key)?.fences.includes(fence)) : keys;
  }, [snapshot, text, status, fences, fence]);
  const open = (key: string) => go(link('fleet', key));
  return (
    <>
      <div className="panel-top">
        <div className="title">
          <h1>{t('page.fleet')}</h1>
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
        <SearchField
          label={t('fleet.search')}
          value={text}
          onChange={setText}
          onEnter={() => found.length === 1 && open(found[0]!)}
        />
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
        {(key) => <Row vehicle={snapshot.vehicles.get(key)} />}
      </VirtualList>
    </>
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

/** Drawn again only if its own vehicle has changed. */
const Row = memo(function Row({ vehicle }: { vehicle: Vehicle | undefined }) {
  const { session } = useShared();
  const { t, format } = useWords();
  const now = useNow();
  const fences = useValue(session.fences);
  if (!vehicle) return null;
  const places = fenceNames(vehicle, fences).slice(0, 2);
  return (
    <>
      <StatusMark status={statusOf(vehicle)} label />
      <span className="row-text">
        <b>{vehicle.device}</b>
        <span className="quiet">{[shortly(vehicle, t, format, now), ...places].join(' · ')}</span>
      </span>
    </>
  );
});
