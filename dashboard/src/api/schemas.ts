// Written by `scripts/dashboard types` from /openapi.json. Do not edit.

export interface components {
  schemas: {
    ImportedUsers: {
      preview?: components['schemas']['FilePreview'];
      rules: components['schemas']['ImportedRecords'];
      users: components['schemas']['ImportedRecords'];
      users_in_file: number;
    };
    FilePreview: {
      columns: string[];
      encoding: string | null;
      header: number;
      mistake_count: number;
      mistakes: unknown[];
      rows: components['schemas']['PreviewRow'][];
      sheet: string | null;
      sheets: string[];
      titles: string[];
    };
    PreviewRow: {
      cells: string[];
      line: number;
    };
    ImportedRecords: {
      added: number;
      changed: number;
      removed: number;
      unchanged: number;
    };
    SeverityChoice: {
      reason?: string;
      severity: components['schemas']['AlertSeverity'];
      type: string;
    };
    AlertSeverity: 'info' | 'warning' | 'critical';
    AlertSeverities: {
      choices: components['schemas']['SeverityChoice'][];
      defaults: components['schemas']['SeverityChoice'][];
    };
    AccessRule: {
      clients?: string[];
      effect?: components['schemas']['AccessEffect'];
      id: string;
      publish?: string[];
      subscribe?: string[];
      tenant?: string;
      users?: string[];
    };
    AccessEffect: 'allow' | 'deny' | 'bind';
    Acknowledged: {
      at_ms: number;
      by: string | null;
    };
    Address: {
      address: string | null;
    };
    AlertRule: {
      devices: string[];
      enabled: boolean;
      escalation: components['schemas']['Escalation'] | null;
      except_reasons: string[];
      fences: string[];
      groups: string[];
      hours: components['schemas']['EventHours'] | null;
      interval_s: number;
      language: components['schemas']['MessageLanguage'];
      name: string;
      quiet: components['schemas']['QuietHours'] | null;
      reasons: string[];
      recipients: components['schemas']['RuleRecipient'][];
      regions: string[];
      severities: components['schemas']['AlertSeverity'][];
      time_zone: string;
      types: string[];
      units: components['schemas']['Units'];
    };
    Escalation: {
      after_s: number;
      recipients: components['schemas']['RuleRecipient'][];
    };
    RuleRecipient: {
      channel: components['schemas']['Channel'];
      service?: string;
      to?: string;
    };
    Channel: 'mail' | 'browser' | 'service' | 'page';
    EventHours: {
      days?: number[];
      from: string;
      to: string;
      whole_days?: number[];
    };
    MessageLanguage: 'en' | 'de' | 'es' | 'fr';
    QuietHours: {
      days?: number[];
      from: string;
      to: string;
    };
    Units: 'metric' | 'imperial';
    ApiToken: {
      created: number;
      expires: number | null;
      name: string;
      regions: string[] | null;
      requests_per_s: number | null;
      role: components['schemas']['Role'];
      tenant?: string;
    };
    Role: 'viewer' | 'dispatcher' | 'operator' | 'admin';
    NotificationChannels: {
      browser: boolean;
      enabled: boolean;
      mail: boolean;
      page: boolean;
      services: components['schemas']['ServiceChannel'][];
    };
    ServiceChannel: {
      name: string;
      needs_address: boolean;
    };
    Client: {
      address?: string;
      behind_ms: number | null;
      client_id: string;
      connected: boolean;
      connected_at?: string;
      dropped: number;
      home: string | null;
      lag_events: number;
      lag_s: number;
      last_disconnect?: components['schemas']['PastConnection'] | null;
      listener?: string;
      lost_events: number;
      node: number | null;
      persistent: boolean;
      protocol?: string;
      queued_bytes: number;
      queued_messages: number;
      subscriptions: string[];
      throttled: boolean;
      user: string | null;
      waiting_bytes: number;
      waiting_messages: number;
    };
    PastConnection: {
      address: string;
      cause: string;
      client_id: string;
      listener: string;
      node: number;
      time: string;
      times: number;
      user: string;
    };
    ClusterLoad: {
      advice: components['schemas']['ScaleAdvice'][];
      balancing: boolean;
      even: boolean;
      nodes: components['schemas']['NodeLoad'][];
      shards: components['schemas']['ShardLoad'][];
    };
    ScaleAdvice: {
      code: components['schemas']['ScaleAdviceCode'];
      name: string;
      percent: number;
      text: string;
    };
    ScaleAdviceCode:
      | 'add_replica'
      | 'unmeasured'
      | 'no_load'
      | 'add_node'
      | 'share_first'
      | 'add_to_each_zone'
      | 'add_region'
      | 'split_shard';
    NodeLoad: {
      copies: components['schemas']['Copies'];
      devices: number;
      id: number;
      replicas: number;
      work_percent: number | null;
    };
    Copies: 'all' | 'share' | 'sessions';
    ShardLoad: {
      balanced: boolean;
      bytes_per_s: number | null;
      fixes_per_s: number | null;
      shard: string;
    };
    ClusterProblem: {
      code: components['schemas']['ProblemCode'];
      severity: components['schemas']['ProblemSeverity'];
      text: string;
      values: components['schemas']['ProblemValues'];
    };
    ProblemCode:
      | 'no_majority'
      | 'no_leader'
      | 'voters_changing'
      | 'too_few_nodes'
      | 'replicas_catching_up'
      | 'node_down'
      | 'one_way_link'
      | 'no_standby'
      | 'standby_behind'
      | 'standby_not_caught_up'
      | 'drained'
      | 'not_ready'
      | 'node_problem'
      | 'certificate'
      | 'disk_full'
      | 'disk_slow'
      | 'regions_missing'
      | 'regions_unknown'
      | 'settings_differ'
      | 'settings_unusable'
      | 'waiting_for_majority'
      | 'sink_blocked'
      | 'sink_retrying'
      | 'sink_waits_for_standby'
      | 'sink_paused'
      | 'sink_behind'
      | 'sink_missed'
      | 'unsafe_setting';
    ProblemSeverity: 'stopped' | 'risk' | 'notice';
    ProblemValues: {
      can_evict?: boolean | null;
      count?: number | null;
      duration_ms?: number | null;
      names: string[];
      next_step?: string | null;
      node?: number | null;
      reason?: string | null;
      wanted?: number | null;
    };
    User: {
      imported_hash: boolean;
      in_file: boolean;
      name: string;
      regions: string[] | null;
      role?: components['schemas']['Role'];
      tenant?: string;
      warnings?: string[];
    };
    Command: {
      answer: string | null;
      answered_ts: number | null;
      by: string | null;
      confirmed_ts?: number;
      delivered_ts: number | null;
      device: string;
      expires_ts: number;
      has_session: boolean;
      id: string;
      job?: string;
      name: string;
      payload: string;
      region: string;
      sending?: boolean;
      sent_ts: number;
      state: components['schemas']['CommandState'];
      withdrawn_ts?: number;
    };
    CommandState: 'queued' | 'delivered' | 'answered' | 'expired' | 'withdrawn';
    CreatedToken: {
      created: number;
      expires: number | null;
      name: string;
      regions: string[] | null;
      requests_per_s: number | null;
      role: components['schemas']['Role'];
      tenant?: string;
      token: string;
    };
    CustomerLink: {
      arrived: number | null;
      by: string | null;
      created: number;
      device: string;
      fence: string | null;
      id: string;
      label: string | null;
      region: string;
      until: number;
    };
    CustomerView: {
      arrived: number | null;
      has_destination: boolean;
      label: string | null;
      map: components['schemas']['CustomerMap'];
      position?: components['schemas']['CustomerPosition'];
      until: number;
    };
    CustomerMap: {
      map: boolean;
      tiles: string | null;
      tiles_credit: string | null;
      tiles_credit_url: string | null;
    };
    CustomerPosition: {
      course_deg: number | null;
      is_parked: boolean;
      lat: number;
      lon: number;
      ts: number;
    };
    Vehicle: {
      device: string;
      driver?: string;
      group?: string;
      icon?: string;
      name?: string;
      notes?: string;
      plate?: string;
      region?: string;
    };
    VehicleDescription: {
      driver?: string;
      group?: string;
      icon?: string;
      name?: string;
      notes?: string;
      plate?: string;
    };
    Device: {
      age_s: number;
      device: string;
      fences: string[];
      heard: number;
      motion: 'moving' | 'parked';
      odometer_m: number;
      position: components['schemas']['Fix'];
      region: string;
      since: number;
      state: 'online' | 'offline' | 'inactive';
      throttled: boolean;
      vehicle?: components['schemas']['VehicleDescription'];
    };
    Fix: {
      accuracy_m?: number;
      alarm?: string;
      alt_m?: number;
      attrs?: {
        [key: string]: unknown;
      };
      battery_pct?: number;
      course_deg?: number;
      ignition?: boolean;
      lat: number;
      lon: number;
      odometer_m?: number;
      speed_mps?: number;
      ts: number;
    };
    ExplainedFix: {
      detail: string;
      heard: number;
      lat?: number;
      lon?: number;
      reason?: string;
      region?: string;
      result: 'reported' | 'filtered' | 'late' | 'duplicate' | 'rejected' | 'corrected';
      ts?: number;
    };
    StoredFences: {
      dry_run?: components['schemas']['FenceTrial'];
      fences: number;
      rehearsal?: components['schemas']['Rehearsal'];
      warnings: string[];
    };
    FenceTrial: {
      affected: number;
      devices: components['schemas']['AffectedDevice'][];
    };
    AffectedDevice: {
      device: string;
      enters: string[];
      leaves: string[];
      region: string;
    };
    Rehearsal: {
      alerts: components['schemas']['RehearsedAlert'][];
      count: number;
      devices_left_out: number;
      since: number;
    };
    RehearsedAlert: {
      device: string;
      dwell_ms?: number;
      fence: string;
      region: string;
      ts: number;
      type: string;
    };
    FleetReport: {
      drivers: components['schemas']['DriverRow'][];
      groups: components['schemas']['GroupRow'][];
      log_since: number | null;
      vehicle_count: number;
      vehicles: components['schemas']['VehicleReport'][];
    };
    DriverRow: {
      distance_m: number;
      driver: string | null;
      driving_ms: number;
      trips: number;
      vehicles: number;
    };
    GroupRow: {
      distance_m: number;
      driving_ms: number;
      group: string | null;
      trips: number;
      vehicles: number;
    };
    VehicleReport: {
      days?: components['schemas']['DayRow'][];
      device: string;
      driver?: string;
      group?: string;
      name?: string;
      plate?: string;
      region: string;
      speeding?: components['schemas']['SpeedingRow'][];
      stops?: components['schemas']['StopRow'][];
      trips?: components['schemas']['TripRow'][];
      vehicle_id: string;
      visits?: components['schemas']['VisitRow'][];
    };
    DayRow: {
      date: string;
      distance_m: number;
      driving_ms: number;
      first_departure: number;
      trips: number;
    };
    SpeedingRow: {
      duration_ms: number | null;
      fence_name: string | null;
      limit_mps: number | null;
      place: components['schemas']['ReportPlace'] | null;
      since: number;
      speed_mps: number | null;
    };
    ReportPlace: {
      lat: number;
      lon: number;
      name: string | null;
    };
    StopRow: {
      arrival: number;
      departure: number | null;
      duration_ms: number | null;
      place: components['schemas']['ReportPlace'];
    };
    TripRow: {
      arrival: number | null;
      carried: boolean;
      departure: number;
      destination: components['schemas']['ReportPlace'] | null;
      distance_m: number;
      duration_ms: number | null;
      estimated: boolean;
      origin: components['schemas']['ReportPlace'];
    };
    VisitRow: {
      duration_ms: number | null;
      entered: number;
      fence_name: string | null;
      left: number | null;
    };
    ImportedVehicles: {
      added: number;
      changed: number;
      ignored_columns: string[];
      known_devices?: number;
      preview?: components['schemas']['FilePreview'];
      unchanged: number;
    };
    Job: {
      by: string | null;
      cancelled_ts: number | null;
      completed_ts: number | null;
      created_ts: number;
      expires_ts: number;
      id: string;
      include_later: boolean;
      name: string;
      only_while: components['schemas']['JobCondition'][];
      payload: string;
      regions: string[] | null;
      state: components['schemas']['JobState'];
      target: components['schemas']['JobTarget'] | null;
      tenant?: string;
      totals: components['schemas']['JobTotals'];
      wait_for_connection: boolean;
    };
    JobCondition: 'parked' | 'moving' | 'inside';
    JobState: 'running' | 'completed' | 'expired' | 'cancelled';
    JobTarget: {
      bbox?: number[];
      fence?: string;
      group?: string;
      near?: number[];
      radius_m?: number;
    };
    JobTotals: {
      answered: number;
      delivered: number;
      devices: number;
      expired: number;
      queued: number;
      unsent: number;
      waiting: number;
    };
    JobDevice: {
      command: components['schemas']['CommandRecord'] | null;
      device: string;
      name?: string;
      region: string | null;
      state: components['schemas']['JobDeviceState'];
      waiting_for?: components['schemas']['JobWait'];
    };
    CommandRecord: {
      answer: string | null;
      answered_ts: number | null;
      by: string | null;
      confirmed_ts?: number;
      delivered_ts: number | null;
      device: string;
      expires_ts: number;
      has_session: boolean;
      id: string;
      job?: string;
      name: string;
      payload: string;
      region: string;
      sending?: boolean;
      sent_ts: number;
      withdrawn_ts?: number;
    };
    JobDeviceState: 'waiting' | 'queued' | 'delivered' | 'answered' | 'expired' | 'unsent';
    JobWait:
      | 'region'
      | 'connection'
      | 'position'
      | 'current_position'
      | 'usable_position'
      | 'parked'
      | 'moving'
      | 'inside'
      | 'cluster'
      | 'turn';
    NewCustomerLink: {
      arrived: number | null;
      by: string | null;
      created: number;
      device: string;
      fence: string | null;
      id: string;
      label: string | null;
      region: string;
      until: number;
      url: string;
    };
    Node: {
      accepted?: boolean;
      address: string;
      boot?: number;
      certificates?: components['schemas']['CertificateReport'][] | null;
      cluster_id?: string;
      configured_id?: number | null;
      connected_to?: number[];
      connections?: number;
      copies: components['schemas']['Copies'];
      disk?: components['schemas']['DiskReport'];
      draining: boolean;
      groups?: components['schemas']['Group'][];
      heard_ms_ago?: number;
      hears?: number[];
      history_free_bytes?: number;
      id: number;
      known_copies?: components['schemas']['Copies'];
      leaving: boolean;
      load?: components['schemas']['LeaderLoad'][];
      messages_received?: number;
      messages_sent?: number;
      not_ready?: components['schemas']['Remedy'] | null;
      one_way?: components['schemas']['OneWayReport'][];
      problems?: components['schemas']['Remedy'][];
      regions_not_configured?: string[];
      regions_only_configured?: string[];
      regions_unrouted?: string[];
      replicas?: number;
      replicas_dropping?: string[];
      replicas_gaining?: string[];
      settings_differ?: string[];
      settings_unusable?: string[];
      shards: number;
      standby: boolean;
      standby_lag_s?: number | null;
      unreachable?: components['schemas']['Remedy'];
      up: boolean;
      uptime_s?: number;
      version?: string;
      waiting_for?: string[];
      zone: string;
    };
    CertificateReport: {
      expires_in_s: number;
      file: string;
      listener: string;
      warning: string | null;
    };
    DiskReport: {
      flush_ms: number | null;
      free_bytes: number;
      level: components['schemas']['DiskLevel'];
      min_free_bytes: number;
      slow: boolean;
    };
    DiskLevel: 'ample' | 'low' | 'exhausted';
    Group: {
      applied_index: number;
      group: string;
      has_replica: boolean;
      joint: boolean;
      last_index: number;
      leader: number | null;
      learners: {
        [key: string]: string;
      };
      term: number;
      voters: {
        [key: string]: string;
      };
    };
    LeaderLoad: {
      bytes_per_s: number;
      devices: number;
      fixes_per_s: number;
      regions: {
        [key: string]: number;
      };
      shard: string;
    };
    Remedy: {
      code: string;
      next_step: string;
      reason: string;
    };
    OneWayReport: {
      from: number;
      next_step: string;
      reason: string;
      to: number;
    };
    Position: {
      accuracy_m?: number;
      alarm?: string;
      alt_m?: number;
      attrs?: {
        [key: string]: unknown;
      };
      battery_pct?: number;
      course_deg?: number;
      device: string;
      distance_m?: number;
      ignition?: boolean;
      lat: number;
      lon: number;
      odometer_m?: number;
      region: string;
      speed_mps?: number;
      ts: number;
    };
    Browser: {
      devices: string[];
      endpoint: string;
      fences: string[];
      id: string;
      language: string;
      only_rules: boolean;
      renewed: number;
      types: string[];
      units: components['schemas']['Units'];
    };
    ReportSchedule: {
      at: string;
      devices: string[];
      every: components['schemas']['ReportRhythm'];
      fence: string;
      groups: string[];
      language: components['schemas']['MessageLanguage'];
      name: string;
      recipients: string[];
      regions: string[];
      report: components['schemas']['ReportKind'];
      time_zone: string;
      units: components['schemas']['Units'];
    };
    ReportRhythm: 'day' | 'week';
    ReportKind: 'trips' | 'stops' | 'distance' | 'visits' | 'speeding' | 'groups' | 'drivers';
    SavedTenant: {
      limits: components['schemas']['TenantLimits'];
      name: string;
      regions: string[];
      suspended: boolean;
      warnings: string[];
    };
    TenantLimits: {
      connections?: number;
      devices?: number;
      fences?: number;
      publish_rate?: number;
      users?: number;
    };
    Shard: {
      applied_index: number;
      devices: number;
      events_first: number;
      events_next: number;
      fences_revision: number;
      joint: boolean;
      last_index: number;
      leader: number | null;
      learners: {
        [key: string]: string;
      };
      placed_leader: number | null;
      placed_voters: number[];
      purged_index: number;
      replication: number;
      retained: number;
      sessions: number;
      settled: boolean;
      shard: string;
      term: number;
      under_replicated: boolean;
      voters: {
        [key: string]: string;
      };
    };
    Sink: {
      cursors: {
        [key: string]: number;
      };
      dead_letters: number;
      failed: number;
      lag_events: number;
      lag_seconds: number;
      last_error?: string;
      missed: number;
      name: string;
      notice?: string;
      replay?: components['schemas']['ReplayStatus'];
      state: components['schemas']['SinkState'];
      type: string;
      waits_for_standby?: boolean;
      written: number;
    };
    ReplayStatus: {
      left: number;
      missed: number;
      shards: {
        [key: string]: components['schemas']['ReplayRange'];
      };
      state: components['schemas']['ReplayState'];
      total: number;
    };
    ReplayRange: {
      from: number;
      next: number;
      to: number;
    };
    ReplayState: 'waiting' | 'running' | 'done' | 'stopped' | 'incomplete';
    SinkState: 'running' | 'retrying' | 'blocked' | 'paused';
    Tenant: {
      limits: components['schemas']['TenantLimits'];
      name: string;
      regions: string[];
      suspended: boolean;
    };
    TenantUsage: {
      days: components['schemas']['UsageDay'][];
      from: string;
      tenant: string;
      to: string;
      total: components['schemas']['UsageCounts'];
    };
    UsageDay: {
      bytes_received: number;
      bytes_sent: number;
      day: string;
      devices: number;
      messages_received: number;
      messages_sent: number;
    };
    UsageCounts: {
      bytes_received: number;
      bytes_sent: number;
      devices: number;
      messages_received: number;
      messages_sent: number;
    };
    TestMessage: {
      error: string | null;
      recipient: components['schemas']['RuleRecipient'];
    };
    Trip: {
      carried: boolean;
      distance_m: number;
      end: components['schemas']['Moment'] | null;
      estimated: boolean;
      start: components['schemas']['Moment'];
      stop_s: number | null;
    };
    Moment: {
      lat: number;
      lon: number;
      ts: number;
    };
    SignInMethods: {
      label: string | null;
      redirect_urls: string[];
    };
    ProviderRedirect: {
      state: string;
      url: string;
      verifier: string;
    };
    Meta: {
      cursor: string | null;
      hint?: string;
      log_since?: number | null;
      missing_shards?: string[];
      next?: string;
    };
    SavedAlertRule: {
      by: string | null;
      failures: components['schemas']['DeliveryFailure'][];
      id: string;
      settings: components['schemas']['AlertRule'];
    };
    DeliveryFailure: {
      error: string;
      recipient: components['schemas']['RuleRecipient'];
    };
    Alert: {
      acknowledged?: components['schemas']['Acknowledged'] | null;
      device: string;
      dwell_ms?: number;
      event_id: string;
      fence?: components['schemas']['AlertFence'];
      late?: boolean;
      limit_mps?: number;
      offset: number;
      position?: components['schemas']['Fix'];
      previous?: components['schemas']['Fix'];
      reason?: string;
      received_ts: number;
      region: string;
      schema: 'meridian.alert.v1';
      severity?: components['schemas']['AlertSeverity'];
      shard: string;
      trip_m?: number;
      trip_started_ts?: number;
      ts: number;
      type: string;
      value_mps?: number;
      vehicle?: components['schemas']['AlertVehicle'];
    };
    AlertFence: {
      id: string;
      name: string;
      rev: number;
    };
    AlertVehicle: {
      driver?: string;
      group?: string;
      name?: string;
      plate?: string;
    };
    ReportedPosition: {
      accuracy_m?: number;
      alarm?: string;
      alt_m?: number;
      attrs?: {
        [key: string]: unknown;
      };
      battery_pct?: number;
      course_deg?: number;
      device: string;
      distance_m?: number;
      event_id: string;
      fences: string[];
      ignition?: boolean;
      lat: number;
      late: boolean;
      lon: number;
      odometer_calc_m?: number;
      odometer_m?: number;
      offset: number;
      received_ts: number;
      region: string;
      schema: 'meridian.position.v1';
      shard: string;
      speed_calc_mps?: number;
      speed_mps?: number;
      suppressed: number;
      ts: number;
    };
    AccessCheck: {
      allowed: boolean;
      may_connect: boolean;
      reason: string | null;
      unknown_user: boolean;
    };
    Change: {
      action: string;
      address: string;
      id?: string;
      node: number;
      object: string;
      regions?: string[];
      result: components['schemas']['ChangeResult'];
      tenant?: string;
      ts: number;
      user: string | null;
    };
    ChangeResult: 'done' | 'refused' | 'failed' | 'unknown';
    ClientDetails: {
      address?: string;
      behind_ms: number | null;
      client_id: string;
      connected: boolean;
      connected_at?: string;
      dropped: number;
      ended: components['schemas']['PastConnection'][];
      home: string | null;
      lag_events: number;
      lag_s: number;
      last_disconnect?: components['schemas']['PastConnection'] | null;
      limits: components['schemas']['ClientLimits'];
      listener?: string;
      lost_events: number;
      node: number | null;
      persistent: boolean;
      protocol?: string;
      queued_bytes: number;
      queued_messages: number;
      refused: components['schemas']['PastConnection'][];
      subscriptions: string[];
      throttled: boolean;
      user: string | null;
      waiting_bytes: number;
      waiting_messages: number;
    };
    ClientLimits: {
      inflight: number;
      packet_bytes: number;
      queued_bytes: number;
      queued_messages: number | null;
      session_expiry_s: number;
      subscriptions: number;
    };
    RetainedTopic: {
      client_id: string | null;
      content_type: string | null;
      payload_bytes: number;
      qos: number;
      received_ts: number;
      topic: string;
    };
    RetainedMessage: {
      client_id: string | null;
      content_type: string | null;
      payload_base64: string;
      payload_bytes: number;
      qos: number;
      received_ts: number;
      topic: string;
    };
    ClientSubscription: {
      client_id: string;
      filter: string;
      node: number | null;
      qos: number;
      user: string | null;
    };
    TraceLine: {
      address?: string;
      client_id?: string;
      detail: string;
      event: string;
      node: number;
      time: string;
      user?: string;
    };
    RuleMessages: {
      data: components['schemas']['RuleMessage'][];
    };
    RuleMessage: {
      critical: boolean;
      rule: string;
      rule_name: string;
      subject: string;
      text: string;
      ts: number;
    };
    RulePreview: {
      alerts: number;
      since: number | null;
      vehicles: number;
    };
    ClusterActivity: {
      missing: number[];
      nodes: components['schemas']['NodeResources'][];
      traffic: components['schemas']['ClusterTraffic'][];
    };
    NodeResources: {
      cores: number;
      cpu_percent: number | null;
      id: number;
      memory_bytes: number | null;
      memory_max_bytes: number | null;
    };
    ClusterTraffic: {
      connections: number;
      dropped_per_s: number;
      fixes_per_s: number;
      received_per_s: number;
      sent_per_s: number;
      ts: number;
    };
    JobTrial: {
      devices: number;
    };
    EarlierVehicle: {
      since: number;
      until: number;
      vehicle: components['schemas']['VehicleDescription'];
    };
  };
  responses: never;
  parameters: never;
  requestBodies: never;
  headers: never;
  pathItems: never;
}
