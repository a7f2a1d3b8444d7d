// The data of the page, kept current while it is open.
//
// HTTP API, socket ─► **session** ─► fleet, alerts, fences ─► pages. With a socket, events arrive
// by themselves. Without one, the page asks for what has changed in its part of the map. The
// positions of a large fleet come for the visible part of the map only; the others are read again
// with the list of all vehicles.

import { Refused, call, list, segment } from '../api/client';
import { type User, readUser, user } from '../api/user';
import type {
  Acknowledged,
  Alert,
  Config,
  Device,
  Fence,
  FenceCollection,
  Page,
  Position,
  Shard,
} from '../api/types';
import {
  type AcknowledgedById,
  type Changes,
  KEPT_MAX,
  byId,
  changesBetween,
  changesOf,
  correct,
  merge,
} from '../alerts/alerts';
import { withoutVisits } from '../alerts/visits';
import { Fleet } from '../fleet/fleet';
import { keyFormOf } from '../fleet/vehicle';
import { type Box, onGlobe } from '../geo/geo';
import { Observable } from '../ui/observable';
import { CriticalAlerts } from './critical';
import { openFirst } from './openFirst';
import { type Credentials, type Events, type Place, type Socket, socketAddresses } from './socket';
import type { Wanted } from './subscriptions';

/** Vehicles beyond this number are not loaded; the page says so. */
export const VEHICLES_MAX = 50_000;
/** The positions of a larger fleet come for the visible part of the map only. */
const FOLLOWED_MAX = 1000;
const POLL_MS = 2000;
/** With events from the socket, only changes of fences are asked for. */
const QUIET_POLL_MS = 10_000;
/** Everything is read again after this time, in case an event was lost. */
const REFRESH_MS = 60_000;
/** A user of a tenant cannot ask whether the fences have changed, and reads them this often. */
const TENANT_FENCES_MS = 30_000;
/** A long list is read less often: this much later for each of its vehicles. */
const REFRESH_VEHICLE_MS = 20;
/** A fix may reach the node this much later than a newer one of another vehicle. */
const DELAY_MAX_MS = 15_000;
/** Alerts that one request acknowledges. */
const ACKNOWLEDGED_AT_ONCE = 500;
const FIRST_ALERTS_MS = 3_600_000;
/** Time between two attempts to get events from the socket. */
const CONNECT_AGAIN_MS = 30_000;
/** Late positions come in bursts. The past of the open vehicle is read once in this time. */
const PAST_AGAIN_MS = 2000;
/** The node judges late positions within ten seconds. The trips change only then. */
const JUDGED_MS = 12_000;

/** live: events come by themselves. polling: the page asks. */
export type Link = 'connecting' | 'live' | 'polling';

const acknowledgedPath = (id: string) => `alerts/${segment(id)}/acknowledged`;

export class Session {
  readonly fleet = new Fleet();
  /** The alerts for people: without the visits of fences that are only places. */
  readonly alerts = new Observable<Alert[]>([]);
  /** The node has deleted the alerts before this time. */
  readonly alertsLogSinceMs = new Observable<number | null>(null);
  /** The page has forgotten the alerts before this time. */
  readonly alertsKeptSinceMs = new Observable<number | null>(null);
  /** Grows when late positions may have changed the past of the open vehicle. */
  readonly pastRevision = new Observable(0);
  /** The alerts that a dispatcher has acknowledged. */
  readonly acknowledged = new Observable<AcknowledgedById>({});
  readonly critical = new CriticalAlerts(this.alerts, this.acknowledged);
  readonly fences = new Observable<Fence[]>([]);
  readonly config = new Observable<Config | null>(null);
  readonly link = new Observable<Link>('connecting');
  /** The last refusal of the node, such as a missing token. */
  readonly problem = new Observable<Refused | null>(null);
  readonly hasMoreVehicles = new Observable(false);

  private onNewAlerts: (alerts: Alert[]) => void = () => undefined;
  private viewport: () => Box = () => [-180, -90, 180, 90];
  /** The alerts with those visits, because a fence may stop being only a place. */
  private events: Alert[] = [];
  private isEnded = false;
  private isVisible = true;
  private refreshedAt = 0;
  private fencesRevision = -1;
  private alertsCursor: string | null = null;
  /** Length of the time whose alerts the page has read. */
  private alertsMs = FIRST_ALERTS_MS;
  /** Ids of corrected alerts, the latest last. The cursor still brings their first versions. */
  private readonly corrected = new Set<string>();
  /** Ids of the alerts that were corrected since the last comparison with the history began. */
  private readonly correctedMeanwhile = new Set<string>();
  private mayLackCorrections = false;
  /** The alerts that the socket has brought during a read of all vehicles; null between reads. */
  private alertsMeanwhile: Alert[][] | null = null;
  /** Ids of the socket's alerts that the cursor may still bring, after the page has dropped them. */
  private readonly aheadOfCursor = new Set<string>();
  private pastTimer: ReturnType<typeof setTimeout> | undefined;
  private judgedTimer: ReturnType<typeof setTimeout> | undefined;
  /** Time of the newest fix, by the clock of the node. */
  private newestFix = 0;
  /** The clock of the node is not behind that of the browser by more than this. */
  private clockBehindMs = 0;
  private socket: Socket | null = null;
  private openVehicle: Wanted['vehicle'] = null;
  private isWoken = false;
  private endPause: () => void = () => undefined;

  /** Calls `listener` with alerts that are raised while the page is open. */
  whenAlerted(listener: (alerts: Alert[]) => void): void {
    this.onNewAlerts = listener;
  }

  /** Limits positions to the part of the map that is on the screen. */
  follow(viewport: () => Box): void {
    this.viewport = viewport;
    this.viewMoved();
  }

  /** Called after the map has moved. */
  viewMoved = (): void => this.socket?.follow(this.wanted());

  /** Follows a vehicle also while it is not on the screen. */
  open(vehicle: Wanted['vehicle']): void {
    this.openVehicle = vehicle;
    this.viewMoved();
  }

  private wanted = (): Wanted => ({
    view: this.fleet.size > FOLLOWED_MAX ? this.viewport() : null,
    vehicle: this.openVehicle,
  });

  /**
   * `place` is the address of the node. `credentials` returns the MQTT user, which may come only
   * when the user signs in.
   */
  start(place: Place, credentials: () => Credentials | null): void {
    void this.run(place, credentials);
  }

  end(): void {
    this.isEnded = true;
    this.socket?.close();
    clearTimeout(this.pastTimer);
    clearTimeout(this.judgedTimer);
    this.wake();
  }

  /** Asks for everything again now, for example after a change by the page. */
  refreshAll = (): void => {
    this.refreshedAt = 0;
    this.wake();
  };

  /** Without a visible page, the node is asked less often. */
  setVisible(isVisible: boolean): void {
    this.isVisible = isVisible;
    if (isVisible) this.wake();
  }

  /** Ends the pause between two turns. During a turn, the next pause is left out. */
  private wake(): void {
    this.isWoken = true;
    this.endPause();
  }

  private async pause(): Promise<void> {
    const pause = this.link.get() === 'live' || !this.isVisible ? QUIET_POLL_MS : POLL_MS;
    if (this.isWoken) return;
    await new Promise<void>((done) => {
      const timer = setTimeout(done, pause);
      this.endPause = () => (clearTimeout(timer), done());
    });
  }

  private async run(place: Place, credentials: () => Credentials | null): Promise<void> {
    while (!this.isEnded) {
      this.isWoken = false;
      try {
        if (!this.config.get()) await this.begin(place, credentials);
        // After another sign-in, the rights may be others.
        else if (this.problem.get()?.status === 401) await readUser();
        await this.turn();
        this.problem.set(null);
      } catch (error) {
        // A node that does not answer is the failover's part.
        if (error instanceof Refused) this.problem.set(error);
      }
      await this.pause();
    }
  }

  private async begin(place: Place, credentials: () => Credentials | null): Promise<void> {
    const known = await readUser();
    const config = await this.readConfig(known);
    void this.connect(socketAddresses(config.dashboard, place), credentials(), known.regions);
  }

  /** Called again after a change of the tenants: the first one changes the keys of vehicles. */
  async readConfig(known: User): Promise<Config> {
    const config = await call<Config>('config');
    this.fleet.keyForm = keyFormOf(config, known);
    this.config.set(config);
    return config;
  }

  /** Asks the HTTP API, which has the same data, until a socket brings the events. */
  private async connect(
    urls: string[],
    credentials: Credentials | null,
    regions: string[] | null,
  ): Promise<void> {
    const onState = (isLive: boolean) => this.setLink(isLive ? 'live' : 'polling');
    const { wanted, take: onEvents } = this;
    while (!this.isEnded) {
      const result = await openFirst(urls, { credentials, regions, wanted, onEvents, onState });
      if (typeof result === 'object') {
        if (this.isEnded) result.close();
        else this.socket = result;
        return;
      }
      this.setLink('polling');
      if (result === 'refused' || !urls.length) return;
      await new Promise((done) => setTimeout(done, CONNECT_AGAIN_MS));
    }
  }

  private setLink(link: Link): void {
    // Events of the time without a connection are missing.
    if (link === 'live') {
      this.refreshedAt = 0;
      this.mayLackCorrections = true;
      this.pastChanged();
    }
    this.link.set(link);
    this.wake();
  }

  private take = ({ positions, alerts, corrections }: Events): void => {
    this.fleet.addPositions(positions);
    this.fleet.addAlerts(alerts);
    this.alertsMeanwhile?.push(alerts);
    for (const { event_id } of alerts) this.aheadOfCursor.add(event_id);
    this.takeAlerts(alerts);
    this.takeChanges(changesOf(corrections));
    const open = this.openVehicle;
    const isOpen = ({ device, region }: { device: string; region: string }) =>
      device === open?.device && region === open.region;
    const hasLate = positions.some((one) => one.late && isOpen(one));
    if (hasLate || corrections.some(isOpen)) this.pastChanged();
    if (!hasLate) return;
    clearTimeout(this.judgedTimer);
    this.judgedTimer = setTimeout(() => this.pastChanged(), JUDGED_MS);
  };

  private pastChanged(): void {
    if (!this.openVehicle || this.isEnded) return;
    this.pastTimer ??= setTimeout(() => {
      this.pastTimer = undefined;
      this.pastRevision.set(this.pastRevision.get() + 1);
    }, PAST_AGAIN_MS);
  }

  /** Corrections are no news: they notify no user, and leave the present state of the fleet. */
  private takeChanges(changes: Changes): void {
    if (!changes.size) return;
    for (const ids of [this.corrected, this.correctedMeanwhile]) {
      for (const id of changes.keys()) ids.add(id);
      for (const id of ids) {
        if (ids.size <= KEPT_MAX) break;
        ids.delete(id);
      }
    }
    this.setEvents(correct(this.events, changes));
  }

  private setEvents(events: Alert[]): void {
    this.events = events;
    this.alertsKeptSinceMs.set(events[KEPT_MAX - 1]?.ts ?? null);
    this.alerts.set(withoutVisits(events, this.fences.get()));
  }

  private takeAlerts(alerts: Alert[], areNew = true): void {
    const uncorrected = alerts.filter(({ event_id }) => !this.corrected.has(event_id));
    const { all, added } = merge(this.events, uncorrected);
    if (!added.length) return;
    // A missed alert is a correction, also if the cursor brings it.
    const current = added.filter(({ late }) => !late);
    // With a socket, the fleet may have a later state than the alerts of the cursor.
    if (this.link.get() !== 'live') this.fleet.addAlerts(current);
    this.setEvents(all);
    if (!areNew || !current.length) return;
    const news = withoutVisits(current, this.fences.get());
    this.critical.add(news);
    this.onNewAlerts(news);
  }

  private async turn(): Promise<void> {
    // First, because the other reads can fail while a shard is out of reach.
    await this.critical.read();
    const pause = REFRESH_MS + REFRESH_VEHICLE_MS * this.fleet.size;
    const isDue = Date.now() - this.refreshedAt > pause;
    const isTenant = Boolean(user.get()?.tenant);
    const revision = isTenant
      ? Math.floor(Date.now() / TENANT_FENCES_MS)
      : this.shardsRevision(await call<Page<Shard>>('shards'));
    if (revision !== this.fencesRevision || (isTenant && isDue)) {
      this.fences.set((await call<FenceCollection>('fences')).features);
      this.fencesRevision = revision;
      this.setEvents(this.events);
    }
    if (isDue) await this.readVehicles();
    else if (this.link.get() !== 'live') await this.readViewport();
    // First, so that no acknowledged alert appears as an open one.
    await this.readAcknowledged();
    const isLive = this.link.get() === 'live';
    if (isDue && !(isLive && this.socket?.hasCorrections())) this.mayLackCorrections = true;
    if (this.mayLackCorrections && this.alertsCursor !== null) await this.compareAlerts();
    else if (isDue || !isLive) await this.readAlerts();
  }

  private async readVehicles(): Promise<void> {
    // Set before the question, so that a call of `refreshAll` during the answer counts.
    this.refreshedAt = Date.now();
    this.alertsMeanwhile = [];
    const answer = await list<Device>('devices', { max: VEHICLES_MAX }).catch((error: unknown) => {
      this.refreshedAt = 0;
      this.alertsMeanwhile = null;
      throw error;
    });
    this.fleet.replace(answer.data);
    // The pages of the list may be older than these alerts.
    this.fleet.addAlerts(this.alertsMeanwhile.flat());
    this.alertsMeanwhile = null;
    this.hasMoreVehicles.set(answer.hasMore);
    // A device whose clock is fast reports a time in the future.
    const times = answer.data.map(({ heard, position }) => Math.min(heard, position.ts));
    this.newestFix = times.reduce((newest, ts) => Math.max(newest, ts), 0);
    this.clockBehindMs = Date.now() - this.newestFix;
    // The size of the fleet decides which positions come.
    this.viewMoved();
  }

  private shardsRevision = ({ data }: Page<Shard>) =>
    Math.max(0, ...data.map((shard) => shard.fences_revision));

  /** The vehicles in view that have moved since the last answer. */
  private async readViewport(): Promise<void> {
    const since = Math.max(0, this.newestFix - DELAY_MAX_MS);
    const box = onGlobe(this.viewport())
      .map((side) => side.toFixed(5))
      .join(',');
    const { data } = await list<Position>(`positions?bbox=${box}&since=${since}`, {
      max: VEHICLES_MAX,
    });
    const now = Date.now() - this.clockBehindMs;
    const times = data.map(({ ts }) => Math.min(ts, now));
    this.newestFix = times.reduce((newest, ts) => Math.max(newest, ts), this.newestFix);
    this.fleet.addPositions(data);
  }

  private async readAlerts(): Promise<void> {
    const isFirst = this.alertsCursor === null;
    const passed = [...this.aheadOfCursor];
    // The first answer has all corrections so far.
    if (isFirst) this.mayLackCorrections = false;
    let from = isFirst ? `since=${Date.now() - FIRST_ALERTS_MS}` : `cursor=${this.alertsCursor!}`;
    for (let hasMore = true; hasMore;) {
      const { data, meta } = await call<Page<Alert> & { meta: { next: string } }>(`alerts?${from}`);
      // Later answers come from the event log, which is shorter than the history.
      if (this.alertsCursor === null) this.alertsLogSinceMs.set(meta.log_since ?? null);
      const others = data.filter(({ event_id }) => !this.aheadOfCursor.has(event_id));
      this.takeAlerts(others, !isFirst);
      this.alertsCursor = meta.next;
      from = `cursor=${meta.next}`;
      hasMore = meta.cursor !== null;
    }
    for (const id of passed) this.aheadOfCursor.delete(id);
  }

  /** Finds the corrections that no socket has brought, in the history. Also reads the new alerts. */
  private async compareAlerts(): Promise<void> {
    const [known, untilMs] = [this.events, Date.now()];
    const sinceMs = untilMs - this.alertsMs;
    this.mayLackCorrections = false;
    this.correctedMeanwhile.clear();
    try {
      const path = `alerts?since=${sinceMs}&until=${untilMs}&order=newest`;
      const { data, hasMore, logSinceMs, lacksShards } = await list<Alert>(path, { max: KEPT_MAX });
      // Before the changes, so that a new alert is not taken for a missed one.
      await this.readAlerts();
      const fromMs = Math.max(sinceMs, logSinceMs ?? 0, hasMore ? data.at(-1)!.ts + 1 : 0);
      const changes = changesBetween(
        known.filter(({ ts }) => fromMs <= ts && ts <= untilMs),
        data,
      );
      for (const id of this.correctedMeanwhile) changes.delete(id);
      // The alerts of a missing shard are not withdrawn.
      if (lacksShards) for (const [id, alert] of changes) if (!alert) changes.delete(id);
      this.takeChanges(changes);
      this.pastChanged();
    } catch (error) {
      this.mayLackCorrections = true;
      throw error;
    }
  }

  private async readAcknowledged(signal?: AbortSignal): Promise<void> {
    const since = Date.now() - this.alertsMs;
    const path = `alerts/acknowledged?since=${since}`;
    const { data } = await list<Acknowledged & { event_id: string }>(path, { signal });
    this.acknowledged.set(byId(data));
  }

  /** Acknowledges an alert for all users, or opens it again. */
  async acknowledge(alert: Alert, isDone: boolean): Promise<void> {
    const { event_id } = alert;
    const method = isDone ? 'PUT' : 'DELETE';
    const done = await call<Acknowledged | undefined>(acknowledgedPath(event_id), { method });
    const known = Object.entries(this.acknowledged.get());
    const others = Object.fromEntries(known.filter(([id]) => id !== event_id));
    this.acknowledged.set(done ? { ...others, [event_id]: done } : others);
    if (!isDone) this.critical.add([alert]);
  }

  /** Acknowledges alerts. After a failure, those before it stay acknowledged. */
  async acknowledgeAll(
    alerts: Alert[],
    signal: AbortSignal,
    onProgress: (done: number) => void,
  ): Promise<void> {
    const done: Record<string, Acknowledged> = {};
    try {
      for (let at = 0; at < alerts.length; at += ACKNOWLEDGED_AT_ONCE) {
        const part = alerts.slice(at, at + ACKNOWLEDGED_AT_ONCE);
        const body = { event_ids: part.map(({ event_id }) => event_id) };
        const options = { method: 'POST', body, signal, timeoutMs: 60_000 } as const;
        const { data } = await call<Page<Acknowledged & { event_id: string }>>(
          'alerts/acknowledged',
          options,
        );
        Object.assign(done, byId(data));
        onProgress(at + part.length);
      }
    } finally {
      this.acknowledged.set({ ...this.acknowledged.get(), ...done });
      // A turn that is under way may bring an older list.
      this.wake();
    }
  }

  /** Reads alerts of an earlier time, the newest first. Answers whether all of them fit. */
  async readEarlier(sinceMs: number, signal: AbortSignal): Promise<boolean> {
    const path = `alerts?since=${sinceMs}&order=newest`;
    const { data, hasMore, logSinceMs } = await list<Alert>(path, { max: KEPT_MAX, signal });
    this.alertsMs = Math.max(this.alertsMs, Date.now() - sinceMs);
    await this.readAcknowledged(signal);
    // They say nothing about the present state of the vehicles, which the page knows.
    const known = this.events;
    // By their ids: the page may know an alert with another time, before or after a correction.
    const ids = new Set([...this.corrected, ...known.map(({ event_id }) => event_id)]);
    this.setEvents(
      merge(
        known,
        data.filter(({ event_id }) => !ids.has(event_id)),
      ).all,
    );
    this.alertsLogSinceMs.set(logSinceMs);
    return !hasMore;
  }
}
