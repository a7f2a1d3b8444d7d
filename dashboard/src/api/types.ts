// Answers of the HTTP API, as /openapi.json describes them. Only the members that the page reads.

import type { Feature, Geometry } from 'geojson';

export interface Page<T> {
  data: T[];
  meta: { cursor: string | null };
}

/** A fix: one reported position. */
export interface Fix {
  ts: number;
  lat: number;
  lon: number;
  speed_mps?: number;
  course_deg?: number;
  accuracy_m?: number;
  alt_m?: number;
  battery_pct?: number;
  odometer_m?: number;
  ignition?: boolean;
  alarm?: string;
  attrs?: Record<string, unknown>;
}

export interface Position extends Fix {
  device: string;
  region: string;
}

/** A position as subscribers get it. */
export interface EnrichedPosition extends Position {
  received_ts?: number;
  fences?: string[];
  late?: boolean;
  /** Whether it was stored when the page subscribed. The device may have gone offline since. */
  isStored?: boolean;
  speed_calc_mps?: number;
  odometer_calc_m?: number;
}

export interface Device {
  device: string;
  region: string;
  state: 'online' | 'offline' | 'inactive';
  motion: 'moving' | 'parked';
  since: number;
  heard: number;
  fences: string[];
  odometer_m: number;
  position: Fix;
}

export interface Alert {
  event_id: string;
  type: string;
  ts: number;
  received_ts?: number;
  device: string;
  region: string;
  fence?: { id: string; name?: string };
  position?: Fix;
  previous?: Fix;
  dwell_ms?: number;
  limit_mps?: number;
  value_mps?: number;
  reason?: string;
}

/** The acknowledgement of an alert. */
export interface Acknowledged {
  /** Null if the node asks for no sign-in. */
  by: string | null;
  at_ms: number;
}

export interface ExplainedFix {
  heard: number;
  ts?: number;
  result: 'reported' | 'filtered' | 'late' | 'duplicate' | 'rejected' | 'corrected';
  detail: string;
}

export interface Trip {
  start: { ts: number; lat: number; lon: number };
  end?: { ts: number; lat: number; lon: number } | null;
  distance_m: number;
  stop_s?: number | null;
}

export interface Remedy {
  code: string;
  reason: string;
  next_step: string;
}

export interface Group {
  group: string;
  leader: number | null;
  applied_index: number;
}

export interface Node {
  id: number;
  up: boolean;
  version?: string;
  uptime_s?: number;
  connections?: number;
  address?: string;
  zone?: string;
  draining?: boolean;
  leaving?: boolean;
  accepted?: boolean;
  not_ready?: Remedy | null;
  unreachable?: Remedy;
  problems?: Remedy[];
  waiting_for?: string[];
  certificates?: { listener: string; warning: string | null }[] | null;
  regions_not_configured?: string[];
  regions_only_configured?: string[];
  settings_differ?: string[];
  settings_unusable?: string[];
  disk?: {
    level: 'ample' | 'low' | 'exhausted';
    free_bytes: number;
    min_free_bytes: number;
    slow: boolean;
    flush_ms: number | null;
  };
  groups?: Group[];
}

export interface Shard {
  shard: string;
  leader: number | null;
  applied_index: number;
  events_first: number;
  events_next: number;
  devices: number;
  retained: number;
  sessions: number;
  fences_revision: number;
  voters: Record<string, string>;
  learners: Record<string, string>;
  joint: boolean;
  under_replicated: boolean;
  replication: number;
  settled: boolean;
  placed_voters: number[];
  placed_leader: number | null;
}

export interface Sink {
  name: string;
  type: string;
  state: 'running' | 'retrying' | 'blocked' | 'paused';
  lag_events: number;
  lag_seconds: number;
  written: number;
  failed: number;
  dead_letters: number;
  missed: number;
  last_error?: string;
  /** The next events wait for the second region. The destination has no fault. */
  waits_for_standby?: boolean;
  notice?: string;
}

export interface ClusterProblem {
  code: string;
  severity: 'stopped' | 'risk' | 'notice';
  text: string;
  values: {
    node?: number | null;
    names: string[];
    reason?: string | null;
    next_step?: string | null;
    count?: number | null;
    wanted?: number | null;
    duration_ms?: number | null;
    can_evict?: boolean | null;
  };
}

export interface Client {
  client_id: string;
  connected: boolean;
  persistent: boolean;
  node: number | null;
  subscriptions: string[];
  waiting_messages: number;
  behind_ms: number | null;
  dropped: number;
}

export type Fence = Feature<Geometry> & { id?: string | number };

export interface FenceCollection {
  type: 'FeatureCollection';
  features: Fence[];
}

/** The devices that would be in other fences after a change. */
export interface Trial {
  affected: number;
  devices: { device: string; region: string; enters: string[]; leaves: string[] }[];
}

export interface FencesPut {
  fences?: number;
  warnings?: string[];
  dry_run?: Trial;
}

/** A browser that gets notifications by push. */
export interface PushBrowser {
  id: string;
  endpoint: string;
  types: string[];
  devices: string[];
  fences: string[];
  language: string;
  units: string;
  renewed: number;
}

export interface Config {
  node: { id: number };
  geo: { device_scope: 'cluster' | 'region' };
  sharding: { roots: string[] };
  warnings: { key: string; detail: string }[];
  /** Absent from nodes of earlier releases. */
  dashboard?: DashboardConfig;
}

export interface DashboardConfig {
  /** WebSocket listeners of the node for MQTT: their ports, or the addresses for clients. */
  ws: string | null;
  wss: string | null;
  /** Dashboards of the cluster's nodes. */
  nodes: string[];
  tiles: string | null;
  tiles_credit: string | null;
  /** Missing on nodes of earlier releases. */
  tiles_credit_url?: string | null;
}
