// One fence: its shape on the map, its name and rules, what a change would do to vehicles, and
// mistakes where they are.

import { useEffect, useRef, useState } from 'react';

import { call, segment } from '../api/client';
import type { Page, Position } from '../api/types';
import { useMay } from '../api/user';
import { useShared } from '../context';
import { type Question, ofFenceRemoval } from '../operations/consequences';
import { link } from '../route';
import { useWords } from '../settings';
import { Ask } from '../ui/Ask';
import { BackTitle } from '../ui/BackTitle';
import { Icon } from '../ui/Icon';
import { ErrorText } from '../ui/messages';
import { useValue } from '../ui/observable';
import { Corners } from './Corners';
import { LeaveQuestion } from './LeaveQuestion';
import { Rules } from './Rules';
import type { Draft, Shape } from './draft';
import { type Outcome, trialWords } from './trial';
import { useDraft } from './useDraft';

const INSIDE_MAX = 1000;
const NAMES_MAX = 8;

interface Props {
  initial: Draft;
  shape: Shape;
  isCarried?: boolean;
}

export function FenceEditor({ initial, shape, isCarried = false }: Props) {
  const { t } = useWords();
  const [question, setQuestion] = useState<Question | null>(null);
  const editor = useDraft(initial, shape, isCarried);
  const { draft, id, proposed, outcome, error, edit, save, close, canSave } = editor;
  const mayEdit = useMay('dispatcher');
  const form = useNameFocus(!draft.stored && draft.geometry !== null);
  const mistake = outcome?.mistake ?? null;
  const title = draft.stored
    ? String(draft.properties['name'] || draft.id)
    : t(`fence.new.${shape}`);
  return (
    <div className="details">
      <BackTitle href={link('fences')} back={t('fence.back')} title={title} />
      {draft.stored && <Inside id={draft.id} />}
      {mayEdit ? (
        <HowToDraw draft={draft} shape={shape} />
      ) : (
        <p className="quiet">{t('fence.readOnly')}</p>
      )}
      <form
        ref={form}
        onSubmit={(event) => {
          event.preventDefault();
          void save();
        }}
      >
        <fieldset className="bare" disabled={!mayEdit}>
          <Rules
            draft={draft}
            id={id}
            proposed={proposed}
            shape={shape}
            mistake={mistake}
            onChange={edit}
          />
        </fieldset>
        {shape !== 'other' && (
          <Corners
            draft={draft}
            shape={shape === 'rectangle' ? 'polygon' : shape}
            onChange={(changes) => edit(changes, true)}
          />
        )}
        <Consequences outcome={outcome} />
        <ErrorText text={error} />
        {mayEdit && (
          <footer>
            {draft.stored && <RemoveButton draft={draft} onAsk={setQuestion} />}
            <button type="submit" className="primary" disabled={!canSave}>
              {t('fence.save')}
            </button>
          </footer>
        )}
      </form>
      {question && <Ask question={question} onClose={() => setQuestion(null)} onDone={close} />}
      <LeaveQuestion />
    </div>
  );
}

/** When a new fence has got its shape, the user can type its name at once. */
function useNameFocus(isDrawn: boolean) {
  const form = useRef<HTMLFormElement>(null);
  useEffect(() => {
    const name = form.current?.querySelector<HTMLInputElement>('[name=name]');
    if (isDrawn && !name?.value && document.activeElement?.matches('canvas, body')) name?.focus();
  }, [isDrawn]);
  return form;
}

function HowToDraw({ draft, shape }: { draft: Draft; shape: Shape }) {
  const { t } = useWords();
  if (!draft.geometry) return <p className="lead">{t(`draw.${shape}`)}</p>;
  return <p className="quiet">{t(shape === 'other' ? 'draw.other' : 'draw.edit')}</p>;
}

/** The vehicles that are in the fence now. */
function Inside({ id }: { id: string }) {
  const { session } = useShared();
  const { t } = useWords();
  const { vehicles } = useValue(session.fleet.snapshot);
  const found = [...vehicles.values()].filter(({ fences }) => fences.includes(id));
  if (!found.length) return <p>{t('fence.empty')}</p>;
  return (
    <p className="links">
      <a href={link('fleet', null, `fence=${segment(id)}`)}>
        <b>{t('fence.inside', { count: found.length })}</b>
      </a>
      {found.slice(0, NAMES_MAX).map(({ key, device, description }) => (
        <a key={key} href={link('fleet', key)}>
          {description?.name ?? device}
        </a>
      ))}
      {found.length > NAMES_MAX && '…'}
    </p>
  );
}

/** What a change would do, or the mistake in it. */
export function Consequences({ outcome }: { outcome: Outcome | null }) {
  const { t } = useWords();
  const { fleet } = useShared().session;
  const { mistake, trial, warnings = [] } = outcome ?? {};
  // Always there, because screen readers say only the changes of a region that they know.
  return (
    <div className="consequences" role="status">
      {mistake && (
        <p className="error">
          <Icon name="warning" size={18} /> <span>{mistake.detail}</span>
        </p>
      )}
      {trial && trialWords(trial, t, fleet.nameOf).map((text) => <p key={text}>{text}</p>)}
      {warnings.map((warning) => (
        <p key={warning}>{warning}</p>
      ))}
    </div>
  );
}

function RemoveButton({ draft, onAsk }: { draft: Draft; onAsk: (question: Question) => void }) {
  const { t, format } = useWords();
  const { fleet } = useShared().session;
  const ask = async () => {
    const path = `positions?fence=${segment(draft.id)}&limit=${INSIDE_MAX}`;
    const found = await call<Page<Position>>(path).then(
      ({ data }) => data.map(fleet.nameOf),
      () => [],
    );
    const name = String(draft.stored?.properties?.['name'] || draft.id);
    onAsk(ofFenceRemoval(draft.id, name, found, t, format));
  };
  return (
    <button type="button" className="dangerous" onClick={() => void ask()}>
      {t('do.removeFence')}
    </button>
  );
}
