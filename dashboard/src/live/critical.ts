// The critical alerts that no dispatcher has acknowledged, of any age.

import type { AcknowledgedById } from '../alerts/alerts';
import { isCritical, openCritical } from '../alerts/severity';
import { Refused, list } from '../api/client';
import type { Alert } from '../api/types';
import { Observable } from '../ui/observable';

export class CriticalAlerts extends Observable<Alert[]> {
  private listed: Alert[] = [];
  private readonly update: () => void;

  constructor(alerts: Observable<Alert[]>, acknowledged: Observable<AcknowledgedById>) {
    super([]);
    this.update = () => {
      // The page soon forgets the acknowledgement of an old alert.
      this.listed = this.listed.filter(({ event_id }) => !(event_id in acknowledged.get()));
      const open = openCritical(this.listed, alerts.get(), acknowledged.get());
      const ids = (all: Alert[]) => all.map(({ event_id }) => event_id).join();
      // Each change draws the map again.
      if (ids(open) !== ids(this.get())) this.set(open);
    };
    alerts.subscribe(this.update);
    acknowledged.subscribe(this.update);
  }

  /** Takes alerts that have just come or were opened again, whatever their time. */
  add(alerts: Alert[]): void {
    this.listed = [...this.listed, ...alerts.filter(isCritical)];
    this.update();
  }

  async read(): Promise<void> {
    try {
      this.listed = (await list<Alert>('alerts/critical')).data;
    } catch (error) {
      // A node of release 0.3 lacks the route.
      if (!(error instanceof Refused && error.status === 404)) throw error;
    }
    this.update();
  }
}
