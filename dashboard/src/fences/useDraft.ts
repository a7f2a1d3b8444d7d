// The state of a fence while it is edited: the draft, what it would change, and how to store it.

import { useCallback, useEffect, useMemo, useState } from 'react';

import { pause, useRead } from '../api/queries';
import { shortId } from '../api/user';
import { useShared } from '../context';
import type { Change } from '../map/draw';
import { go, link, unsaved } from '../route';
import { useWords } from '../settings';
import { messageOf } from '../ui/messages';
import { useValue } from '../ui/observable';
import { otherChange } from './conflict';
import { BUFFER_M, type Draft, type Shape, idOf, proposedName, slug, toFence } from './draft';
import { type Outcome, bodyOf, exactBodyOf, put } from './trial';
import { useDrawing } from './useDrawing';

/** Time after the last change before the node is asked what it would do. */
const PAUSE_MS = 400;

/** `isCarried`: whether the draft began on another node, and was not stored there. */
export function useDraft(initial: Draft, shape: Shape, isCarried: boolean) {
  const { session, map } = useShared();
  const { t } = useWords();
  const [opened] = useState(initial);
  const [draft, setDraft] = useState(opened);
  const [isSaving, setSaving] = useState(false);
  const [error, setError] = useState('');
  const onDrawn = useCallback(
    (change: Change) => setDraft((known) => withChange(known, change, shape)),
    [shape],
  );
  const show = useDrawing(initial, shape, onDrawn);
  const fences = useValue(session.fences);
  const taken = useMemo(() => new Set(fences.map(idOf).map(shortId)), [fences]);
  const proposed = useMemo(
    () => (draft.id ? '' : proposedName(fences, (number) => t('fence.proposed', { number }))),
    [draft.id, fences, t],
  );
  const name = draft.properties['name'] || proposed;
  // A new fence gets its id from its name.
  const id = draft.id || slug(String(name), taken);
  const isChanged = isCarried || draft !== opened;
  const outcome = useTrial(draft, id, isChanged);
  useUnsaved(isChanged ? draft : null);
  useEffect(() => map?.setDraft(draft.geometry && toFence({ ...draft, id })), [map, draft, id]);
  const edit = (changes: Partial<Draft>, isShown = false) => {
    const next = { ...draft, ...changes };
    setDraft(next);
    if (isShown) show(next);
  };
  const close = () => {
    unsaved.draft = null;
    session.refreshAll();
    go(link('fences'));
  };
  const save = async () => {
    setSaving(true);
    setError('');
    try {
      const wanted = toFence({ ...draft, id, properties: { ...draft.properties, name } });
      const other = await otherChange(draft.stored, wanted);
      if (other) {
        // The next attempt replaces what the user now knows of. A new fence, which has no id of its
        // own yet, gets another one.
        if (draft.id) setDraft((known) => ({ ...known, stored: other.stored }));
        else session.refreshAll();
        throw new Error(t(draft.id ? 'fence.changed' : 'fence.taken'));
      }
      const body = draft.stored ? await exactBodyOf(wanted) : bodyOf(wanted);
      const { mistake } = await put(body, false);
      if (mistake) throw new Error(mistake.detail);
      close();
    } catch (problem) {
      setError(messageOf(problem));
      setSaving(false);
    }
  };
  const canSave = Boolean(draft.geometry && name) && isChanged && !isSaving;
  return {
    draft,
    id,
    proposed,
    outcome,
    error,
    edit,
    save,
    close,
    canSave: canSave && !outcome?.mistake,
  };
}

/** A drawn shape in the draft. A new corridor needs a width. */
function withChange(draft: Draft, { geometry, radiusM }: Change, shape: Shape): Draft {
  const width = shape === 'corridor' ? { buffer_m: BUFFER_M } : {};
  const radius = radiusM ? { radius_m: radiusM } : {};
  return { ...draft, geometry, properties: { ...width, ...draft.properties, ...radius } };
}

/** Asks the node what the draft would change, and shows a mistake on the map. */
function useTrial(draft: Draft, id: string, isChanged: boolean): Outcome | null {
  const { map } = useShared();
  const { data: outcome = null } = useRead({
    queryKey: ['fence trial', draft, id],
    queryFn: async ({ signal }) => {
      await pause(PAUSE_MS);
      return put(bodyOf(toFence({ ...draft, id })), true, signal);
    },
    enabled: Boolean(draft.geometry) && isChanged,
  });
  useEffect(() => map?.setMistakes(outcome?.mistake?.at ?? []), [map, outcome]);
  return outcome;
}

/** Keeps the draft for another node, and lets the browser warn before the tab is closed. */
function useUnsaved(draft: Draft | null) {
  useEffect(() => {
    unsaved.draft = draft?.geometry ? JSON.stringify(draft) : null;
    return () => {
      unsaved.draft = null;
    };
  }, [draft]);
  useEffect(() => {
    const warn = (event: BeforeUnloadEvent) => {
      if (unsaved.draft !== null && !unsaved.isMoving) event.preventDefault();
    };
    addEventListener('beforeunload', warn);
    return () => removeEventListener('beforeunload', warn);
  }, []);
}
