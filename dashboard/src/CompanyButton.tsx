// The button of the sign-in form that leads to the company's provider, if the node has one.

import { useQuery } from '@tanstack/react-query';

import type { SignInMethods } from './api/types';
import { failure, goToProvider, readMethods } from './companySignIn';
import { useWords } from './settings';
import { ErrorText, messageOf } from './ui/messages';
import { useValue } from './ui/observable';

export function CompanyButton() {
  const { t } = useWords();
  const { data: methods } = useQuery({
    queryKey: ['sign-in methods'],
    queryFn: () =>
      readMethods().catch((error: unknown) => {
        failure.set({ error });
        throw error;
      }),
  });
  const failed = useValue(failure);
  const go = (known: SignInMethods) => {
    failure.set(null);
    goToProvider(known).catch((error: unknown) => failure.set({ error }));
  };
  return (
    <>
      {methods && methods.redirect_urls.length > 0 && (
        <button type="button" className="primary" onClick={() => go(methods)}>
          {methods.label ? t('signIn.with', { label: methods.label }) : t('signIn.company')}
        </button>
      )}
      {failed && (
        <ErrorText text={'code' in failed ? t('signIn.failed', failed) : messageOf(failed.error)} />
      )}
    </>
  );
}
