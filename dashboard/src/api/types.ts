// The answers of the HTTP API. After a change of the API or of the names here, run
// `scripts/dashboard types`.

import type { Feature, Geometry } from 'geojson';
import type { components } from './schemas';

export type Schemas = components['schemas'];

/** `T`, of which the page does not need the members `K`. */
type Optional<T, K extends keyof T> = Omit<T, K> & Partial<Pick<T, K>>;

export type AccessRule = Schemas['AccessRule'];
export type Acknowledged = Schemas['Acknowledged'];
export type Address = Schemas['Address'];
export type AlertRule = Required<Schemas['AlertRule']>;
export type ApiToken = Schemas['ApiToken'];
export type Channels = Schemas['NotificationChannels'];
export type Client = Schemas['Client'];
export type ClusterLoad = Schemas['ClusterLoad'];
export type ClusterProblem = Schemas['ClusterProblem'];
export type ClusterUser = Schemas['User'];
export type Command = Schemas['Command'];
export type CreatedToken = Schemas['CreatedToken'];
export type CustomerLink = Schemas['CustomerLink'];
export type CustomerView = Schemas['CustomerView'];
export type DescribedVehicle = Schemas['Vehicle'];
export type Description = Schemas['VehicleDescription'];
export type Device = Optional<Schemas['Device'], 'age_s' | 'throttled'>;
export type ExplainedFix = Schemas['ExplainedFix'];
export type FencesPut = Schemas['StoredFences'];
export type Fix = Schemas['Fix'];
export type FleetReport = Schemas['FleetReport'];
export type GroupRow = Schemas['GroupRow'];
export type ImportedVehicles = Schemas['ImportedVehicles'];
export type Job = Schemas['Job'];
export type JobDevice = Schemas['JobDevice'];
export type NewCustomerLink = Schemas['NewCustomerLink'];
export type Node = Optional<Schemas['Node'], Exclude<keyof Schemas['Node'], 'id' | 'up'>>;
export type Position = Schemas['Position'];
export type PushBrowser = Schemas['Browser'];
export type Recipient = Schemas['RuleRecipient'];
export type ReportPlace = Schemas['ReportPlace'];
export type ReportSchedule = Required<Schemas['ReportSchedule']>;
export type SavedTenant = Schemas['SavedTenant'];
export type Shard = Schemas['Shard'];
export type Sink = Schemas['Sink'];
export type Tenant = Schemas['Tenant'];
export type TenantUsage = Schemas['TenantUsage'];
export type TestMessage = Schemas['TestMessage'];
export type Trial = Schemas['FenceTrial'];
export type Trip = Schemas['Trip'];
export type SignInMethods = Schemas['SignInMethods'];
export type ProviderRedirect = Schemas['ProviderRedirect'];
export type VehicleReport = Schemas['VehicleReport'];

export interface Page<T> {
  data: T[];
  meta: Schemas['Meta'];
}

/** A rule, or the schedule of a report. The node answers with all of their members. */
export type Saved<T> = Omit<Schemas['SavedAlertRule'], 'settings'> & { settings: T };

export type Alert = Optional<
  Omit<Schemas['Alert'], 'fence'>,
  'schema' | 'shard' | 'offset' | 'received_ts'
> & { fence?: Optional<Schemas['AlertFence'], 'name' | 'rev'> };

/** A change of the past alerts after late positions. A corrected alert keeps its id. */
export interface Correction {
  device: string;
  region: string;
  /** The id of the wrong alert; null for a missed one. */
  corrects: string | null;
  /** The right alert; null if the wrong one is withdrawn. */
  alert: Alert | null;
}

/** A position as subscribers get it, or one that the page has made from a device. */
export interface EnrichedPosition
  extends Position, Partial<Omit<Schemas['ReportedPosition'], keyof Position>> {
  /** Whether it was stored when the page subscribed. The device may have gone offline since. */
  isStored?: boolean;
}

/** The map and its tools for drawing take the types of the package geojson. */
export type Fence = Feature<Geometry> & { id?: string | number };

export interface FenceCollection {
  type: 'FeatureCollection';
  features: Fence[];
}

/** The keys of the configuration that the page reads. */
export interface Config {
  node: { id: number };
  geo: { device_scope: 'cluster' | 'region' };
  sharding: { roots: string[] };
  warnings: { key: string; detail: string }[];
  dashboard: DashboardConfig;
}

export interface DashboardConfig {
  /** Whether the node belongs to `meridian demo`. */
  demo?: boolean;
  /** WebSocket listeners of the node for MQTT: their ports, or the addresses for clients. */
  ws: string | null;
  wss: string | null;
  /** Dashboards of the cluster's nodes. */
  nodes: string[];
  tiles: string | null;
  tiles_credit: string | null;
  tiles_credit_url: string | null;
  /** The file that the node serves as `/map.pmtiles`. */
  map?: string | null;
  /** Whether the node looks up addresses. */
  addresses?: boolean;
  /** Whether the cluster has tenants. Only the users of the provider are told. */
  tenants?: boolean;
}
