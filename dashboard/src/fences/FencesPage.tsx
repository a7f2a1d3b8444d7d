// Fences: the list, the tools to draw one, and the import of a file.

import { useMemo, useState } from 'react';

import { useMay } from '../api/user';
import { useShared } from '../context';
import { go, link, unsaved, useRoute } from '../route';
import { useWords } from '../settings';
import { Icon } from '../ui/Icon';
import { SearchField } from '../ui/SearchField';
import { VirtualList } from '../ui/VirtualList';
import { useValue } from '../ui/observable';
import { searchable } from '../ui/searchable';
import { FenceEditor } from './FenceEditor';
import { FileImport } from './FileImport';
import { type Draft, type Shape, draftOf, idOf, nameOf, newDraft, shapeOf } from './draft';

const ROW_PX = 52;
const DRAWN = ['rectangle', 'circle', 'polygon', 'corridor'] as const;

export function FencesPage() {
  const { session } = useShared();
  const { item, query } = useRoute();
  const { t } = useWords();
  const fences = useValue(session.fences);
  const carried = query.get('draft');
  const draft = useMemo(() => (carried ? read(carried) : null), [carried]);
  const shape = DRAWN.find((one) => one === query.get('draw'));
  const found = item ? fences.find((fence) => idOf(fence) === item) : undefined;
  const [last, setLast] = useState(found);
  if (found && found !== last) setLast(found);
  // Another user may remove the fence while it is edited here. The changes must not vanish with it.
  const isEdited = last !== undefined && idOf(last) === item && unsaved.draft !== null;
  const stored = found ?? (isEdited ? last : undefined);
  const mayEdit = useMay('dispatcher');
  if (draft && mayEdit)
    return <FenceEditor key="carried" initial={draft} shape={shapeOf(draft.geometry)} isCarried />;
  if (shape && mayEdit) return <FenceEditor key={shape} initial={newDraft()} shape={shape} />;
  if (stored)
    return (
      <FenceEditor
        key={`${item} ${mayEdit}`}
        initial={draftOf(stored)}
        shape={mayEdit ? shapeOf(stored.geometry) : 'other'}
      />
    );
  if (query.has('file') && mayEdit) return <FileImport />;
  return (
    <FenceList
      isMissing={item !== null && fences.length > 0}
      missing={t('fence.missing', { fence: item ?? '' })}
    />
  );
}

function read(text: string): Draft | null {
  try {
    return JSON.parse(text) as Draft;
  } catch {
    return null;
  }
}

const ICONS: Record<Shape, 'polygon' | 'circle' | 'corridor' | 'fences'> = {
  polygon: 'polygon',
  rectangle: 'polygon',
  circle: 'circle',
  corridor: 'corridor',
  other: 'fences',
};

function WaysToAdd() {
  const { t } = useWords();
  return (
    <div className="chips">
      {DRAWN.map((shape) => (
        <a key={shape} className="button" href={link('fences', null, `draw=${shape}`)}>
          <Icon name={shape} size={18} /> {t(`shape.${shape}`)}
        </a>
      ))}
      <a className="button" href={link('fences', null, 'file')}>
        <Icon name="file" size={18} /> {t('fence.import')}
      </a>
    </div>
  );
}

/** The number of vehicles in each fence that has any. */
function useCounts(): Map<string, number> {
  const snapshot = useValue(useShared().session.fleet.snapshot);
  return useMemo(() => {
    const counts = new Map<string, number>();
    for (const { fences } of snapshot.vehicles.values()) {
      for (const id of fences) counts.set(id, (counts.get(id) ?? 0) + 1);
    }
    return counts;
  }, [snapshot]);
}

function FenceList({ isMissing, missing }: { isMissing: boolean; missing: string }) {
  const { session } = useShared();
  const { t } = useWords();
  const fences = useValue(session.fences);
  const mayEdit = useMay('dispatcher');
  const [text, setText] = useState('');
  const counts = useCounts();
  const wanted = searchable(text.trim());
  const found = fences.filter((fence) =>
    searchable(`${nameOf(fence)} ${idOf(fence)}`).includes(wanted),
  );
  return (
    <>
      <div className="panel-top">
        <div className="title">
          <h1>{t('page.fences')}</h1>
        </div>
        {mayEdit && <WaysToAdd />}
        <SearchField
          label={t('fence.search')}
          value={text}
          onChange={setText}
          onEnter={() => found.length === 1 && go(link('fences', idOf(found[0]!)))}
        />
        {isMissing && <p className="error">{missing}</p>}
        <p className="quiet" role="status">
          {t('fence.count', { count: found.length })}
        </p>
      </div>
      <VirtualList
        label={t('page.fences')}
        items={found}
        rowPx={ROW_PX}
        keyOf={idOf}
        chosen={null}
        onChoose={(fence) => go(link('fences', idOf(fence)))}
      >
        {(fence) => (
          <>
            <span className="kind">
              <Icon name={ICONS[shapeOf(fence.geometry)]} />
            </span>
            <span className="row-text">
              <b>{nameOf(fence)}</b>
              <span className="quiet">{idOf(fence)}</span>
            </span>
            {counts.has(idOf(fence)) && (
              <span className="quiet">{t('fleet.count', { count: counts.get(idOf(fence))! })}</span>
            )}
          </>
        )}
      </VirtualList>
    </>
  );
}
