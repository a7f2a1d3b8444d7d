// Asks before a link or the Back button of the browser discards an edited fence.

import { useEffect, useState } from 'react';

import { go, stay, unsaved } from '../route';
import { useWords } from '../settings';
import { Dialog } from '../ui/Dialog';

export function LeaveQuestion() {
  const { t } = useWords();
  const [target, setTarget] = useState<string | null>(null);
  useEffect(() => {
    const ask = () => {
      const wanted = unsaved.draft === null ? null : stay();
      if (wanted !== null) setTarget(wanted);
    };
    addEventListener('hashchange', ask);
    return () => removeEventListener('hashchange', ask);
  }, []);
  if (target === null) return null;
  const discard = () => {
    unsaved.draft = null;
    go(target, { replace: true });
  };
  return (
    <Dialog title={t('fence.leave')} onClose={() => setTarget(null)}>
      <p>{t('fence.leave.why')}</p>
      <footer>
        <button type="button" className="dangerous" onClick={discard}>
          {t('fence.leave.discard')}
        </button>
        <button type="button" className="primary" onClick={() => setTarget(null)}>
          {t('fence.leave.stay')}
        </button>
      </footer>
    </Dialog>
  );
}
