// The button that opens the rules: they tell people of alerts by mail, in browsers, by SMS or chat.

import { useState } from 'react';

import type { AlertRule } from '../api/types';
import { useMay } from '../api/user';
import { useWords } from '../settings';
import { offeredBy } from './Recipients';
import { RuleForm } from './RuleForm';
import { SavedDialog, type SavedKind } from './SavedDialog';
import { newRule, ruleInWords } from './settings';

export function AlertRules() {
  const words = useWords();
  const [isOpen, setOpen] = useState(false);
  if (!useMay('dispatcher')) return null;
  const kind: SavedKind<AlertRule> = {
    path: 'alert-rules',
    texts: 'notice',
    create: (channels) => offeredBy(channels).map((first) => newRule(words, first))[0] ?? null,
    describe: (rule) => ruleInWords(rule, words.t, words.format),
    Form: RuleForm,
  };
  return (
    <>
      <button type="button" className="chip" onClick={() => setOpen(true)}>
        {words.t('notice.open')}
      </button>
      {isOpen && <SavedDialog kind={kind} onClose={() => setOpen(false)} />}
    </>
  );
}
