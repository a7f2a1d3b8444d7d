// The page: navigation, one map for all pages, and the panel of the open page over it.

import { type ReactNode, useEffect, useMemo, useRef, useState } from 'react';

import { AccessPage } from './access/AccessPage';
import { type Reach, watchNode } from './api/failover';
import { token } from './api/token';
import { useMay, useMayOperate, user } from './api/user';
import { AlertsPage } from './alerts/AlertsPage';
import { CriticalBanner } from './alerts/CriticalBanner';
import { fromQuery, passes } from './alerts/filter';
import { noticesOf, notify } from './alerts/notify';
import { notifyState, subscribe } from './alerts/push';
import { Banners } from './Banners';
import { SharedContext } from './context';
import { DemoCard } from './demo/DemoCard';
import { FencesPage } from './fences/FencesPage';
import { FleetPage } from './fleet/FleetPage';
import { wordsFor } from './i18n/words';
import { Session } from './live/session';
import { MapPane } from './map/MapPane';
import type { MapController } from './map/controller';
import { MqttPage } from './mqtt/MqttPage';
import { Navigation } from './Navigation';
import { OperationsPage } from './operations/OperationsPage';
import { ReportsPage } from './reports/ReportsPage';
import { SignInDialog } from './SignInDialog';
import { type PageName, hasMap, useRoute } from './route';
import { WordsContext, credentials, settings, systemTheme, useWords } from './settings';
import { nodes, remember } from './tab';
import { useValue } from './ui/observable';
import { useDescriptions } from './vehicles/descriptions';

const PAGES: Record<PageName, () => ReactNode> = {
  fleet: FleetPage,
  fences: FencesPage,
  alerts: AlertsPage,
  reports: ReportsPage,
  mqtt: MqttPage,
  operations: OperationsPage,
  access: AccessPage,
};

export function App() {
  const chosen = useValue(settings);
  const system = useValue(systemTheme);
  const theme = chosen.theme === 'system' ? system : chosen.theme;
  const words = useMemo(() => wordsFor(chosen), [chosen]);
  const { page, item } = useRoute();
  const { session, reach } = useSession();
  const [map, setMap] = useState<MapController | null | undefined>();
  useEffect(() => {
    document.documentElement.lang = words.language;
    document.documentElement.dataset['theme'] = theme;
  }, [words, theme]);
  useEffect(() => {
    document.title = `${words.t(`page.${page}`)} – Meridian`;
  }, [words, page]);
  useNotifications(session);
  useFocus(`${page}/${item}`);
  const shared = useMemo(
    () => ({ session, map: map ?? null, isMapMissing: map === null }),
    [session, map],
  );
  const mayOperate = useMayOperate();
  const isOperator = useMay('operator');
  const isAdmin = useMay('admin');
  const mustSignIn = useValue(session.problem)?.status === 401;
  const lacksRole =
    (page === 'mqtt' && !isOperator) ||
    (page === 'operations' && !mayOperate) ||
    (page === 'access' && !isAdmin);
  const Page = PAGES[page];
  return (
    <WordsContext value={words}>
      <SharedContext value={shared}>
        <div className={hasMap(page) ? 'app' : 'app without-map'}>
          <a
            className="skip"
            href="#panel"
            onClick={(event) => {
              event.preventDefault();
              document.getElementById('panel')?.focus();
            }}
          >
            {words.t('skip')}
          </a>
          <CriticalBanner />
          <Navigation page={page} />
          <main>
            <section
              id="panel"
              className="panel"
              tabIndex={-1}
              aria-label={words.t(`page.${page}`)}
            >
              {lacksRole ? <RoleMissing page={page} /> : <Page key={page} />}
            </section>
            <MapPane theme={theme} reach={reach} onChange={setMap} />
            <DemoCard />
            <Banners reach={reach} />
            {mustSignIn && <SignInDialog />}
          </main>
        </div>
      </SharedContext>
    </WordsContext>
  );
}

/** The data of the page, and whether its node answers. */
function useSession() {
  const [session] = useState(() => new Session());
  const [reach, setReach] = useState<Reach>('answers');
  useEffect(() => {
    const stopWatching = watchNode(nodes, setReach);
    // The user has signed in, here or in another tab.
    const stopFollowing = token.subscribe(session.refreshAll);
    const onVisibility = () => session.setVisible(!document.hidden);
    onVisibility();
    document.addEventListener('visibilitychange', onVisibility);
    session.start(location, () => credentials.get());
    return () => {
      stopWatching();
      stopFollowing();
      document.removeEventListener('visibilitychange', onVisibility);
      session.end();
    };
  }, [session]);
  const config = useValue(session.config);
  useEffect(() => remember(config?.dashboard.nodes ?? []), [config]);
  useDescriptions(session.fleet, config);
  return { session, reach };
}

/** In place of a page that the role of the user does not include. */
function RoleMissing({ page }: { page: PageName }) {
  const { t } = useWords();
  const known = useValue(user);
  const notOperating = known?.tenant && page !== 'mqtt' ? 'tenant.providerOnly' : 'operations.role';
  const reason = page === 'access' ? 'access.adminsOnly' : notOperating;
  return (
    <div className="wide">
      <h1>{t(`page.${page}`)}</h1>
      <p role="status">{t(known ? reason : 'loading')}</p>
    </div>
  );
}

/** Moves the focus into the panel if a new view has removed the element that had it. */
function useFocus(view: string) {
  const shown = useRef(view);
  useEffect(() => {
    if (shown.current === view) return;
    shown.current = view;
    const hasNone = document.activeElement === document.body;
    if (hasNone) document.getElementById('panel')?.focus({ preventScroll: true });
  }, [view]);
}

/** Notifies of new alerts. The node does that if it can reach the browser by itself. */
function useNotifications(session: Session) {
  const chosen = useValue(settings);
  const isSignedIn = useValue(session.config) !== null;
  useEffect(() => {
    // Another tab may have switched them off.
    if (!chosen.notify) notifyState.set(null);
    else if (isSignedIn) void subscribe(chosen);
  }, [chosen, isSignedIn]);
  useEffect(() => {
    session.whenAlerted((alerts) => {
      const current = settings.get();
      if (!current.notify || notifyState.get() === 'closed') return;
      const filter = fromQuery(new URLSearchParams(current.notifyFor));
      const wanted = alerts.filter((alert) => passes(alert, filter));
      void notify(noticesOf(wanted, wordsFor(current)));
    });
  }, [session]);
}
