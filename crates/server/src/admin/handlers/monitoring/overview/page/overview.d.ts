// The part of `/pelton/overview` that the page reads.

interface Overview {
  version: string;
  startedUnixMs: number;
  nowUnixMs: number;
  connections: { open: number };
  totals: Load & { subscriptions: number; stuckSubscriptions: number };
  shards: Shard[];
  topicsTotal: number;
  topicsMatched: number;
  topics: Topic[];
}

interface Load {
  rateIn: number;
  rateOut: number;
  backlogMessages: number;
}

interface Latencies {
  count: number;
  p50Ns: number | null;
  p99Ns: number | null;
  maxNs: number;
}

interface Shard {
  shard: number;
  topics: number;
  busyShare: number;
  controlDepth: number;
  dataDepth: number;
  turn: Latencies;
  sync: Latencies;
  read: Latencies;
  controlWait: Latencies;
  endToEnd: Latencies;
}

interface Topic extends Load {
  name: string;
  shard: number;
  producers: number;
  messages: number;
  bytes: number;
  stuckSubscriptions: number;
  subscriptionsTotal: number;
  subscriptions: Subscription[];
}

interface Subscription {
  name: string;
  type: string;
  consumers: number;
  backlogMessages: number;
  unackedMessages: number;
  rateOut: number;
  rateAcked: number;
  stuck: boolean;
  endToEnd: Latencies | null;
  waitsTotal: number;
  waits: { why: string; sinceUnixMs: number }[];
}
