// Polls the overview and shows it. The URL's fragment holds the topic and the search text.

const POLL_MS = 1000;
const TIMEOUT_MS = 60_000;
const TYPING_MS = 200;
const ROWS = 20;
const ROWS_MAX = 1000;

/**
 * @template {HTMLElement} Kind
 * @param {string} id
 * @param {new () => Kind} kind
 */
function find(id, kind) {
  const element = document.getElementById(id);
  if (!(element instanceof kind)) throw new Error(`the page has no ${kind.name} #${id}`);
  return element;
}

const part = (/** @type {string} */ id) => find(id, HTMLElement);
const table = (/** @type {string} */ id) => find(id, HTMLTableElement);
const searchBox = find("search", HTMLInputElement);
const view = () => new URLSearchParams(location.hash.slice(1));

let rowLimit = ROWS;
let polling = new AbortController();
/** @type {Point[]} */
let serverHistory = [];
/**
 * Of the listed topics only, which bounds its size.
 * @type {Map<string, Point[]>}
 */
let topicHistories = new Map();

/**
 * Percentiles cannot be merged, so the latencies are those of the slowest of `shards`.
 * @param {number} atMs
 * @param {Load} load
 * @param {Shard[]} shards
 * @returns {Point}
 */
function toPoint(atMs, { rateIn, rateOut, backlogMessages }, shards) {
  const worst = (/** @type {keyof Latencies} */ key) => {
    const known = shards.flatMap(({ endToEnd }) => (endToEnd.count ? (endToEnd[key] ?? []) : []));
    return known.length ? Math.max(...known) : null;
  };
  return { atMs, rateIn, rateOut, backlogMessages, p50: worst("p50Ns"), p99: worst("p99Ns"), max: worst("maxNs") };
}

/** @param {Overview} all */
function remember({ nowUnixMs, totals, shards, topics }) {
  serverHistory = extend(serverHistory, toPoint(nowUnixMs, totals, shards));
  topicHistories = new Map(
    topics.map(topic => {
      const point = toPoint(nowUnixMs, topic, shards.filter(it => it.shard === topic.shard));
      return [topic.name, extend(topicHistories.get(topic.name) ?? [], point)];
    }),
  );
}

/** Ends the lines of the charts, which would otherwise be drawn across an outage. */
function rememberGap() {
  for (const points of [serverHistory, ...topicHistories.values()]) {
    const last = points.at(-1);
    if (last && "rateIn" in last) points.push({ atMs: last.atMs + 1 });
  }
}

/**
 * @param {Point[]} points
 * @param {string} shard the source of the latencies
 */
function showCharts(points, shard) {
  const counts = { format: rate, formatAxis: compact };
  const times = { format: latency, formatAxis: latency };
  /** @type {Record<string, Chart>} */
  const charts = {
    rate: { title: "Messages per second", series: { rateIn: "in", rateOut: "out" }, ...counts },
    backlog: { title: "Backlog", series: { backlogMessages: "messages" }, ...counts },
    latency: { title: `Arrival to ack, ${shard}`, series: { p50: "p50", p99: "p99", max: "max" }, ...times },
  };
  for (const [id, chart] of Object.entries(charts)) drawChart(part(id), chart, points);
}

/**
 * Returns whether a higher limit would show more.
 * @param {Overview} all
 * @param {Topic | undefined} only
 */
function showSubscriptions({ topics, totals, nowUnixMs }, only) {
  const rows = topics.flatMap(topic => topic.subscriptions.map(it => ({ ...it, topic: topic.name, nowUnixMs })));
  rows.sort((a, b) => Number(b.stuck) - Number(a.stuck) || b.backlogMessages - a.backlogMessages);
  const shown = only ? rows : rows.slice(0, rowLimit);
  fillTable(table("subscriptions"), SUBSCRIPTION_COLUMNS, shown, it => it.stuck);
  const total = only ? only.subscriptionsTotal : totals.subscriptions;
  setText(part("subscriptions-note"), `${count(shown.length)} of ${count(total)}, stuck first, then by backlog`);
  const stuck = (only ?? totals).stuckSubscriptions;
  part("stuck").hidden = stuck === 0;
  setText(part("stuck"), `${count(stuck)} stuck`);
  return shown.length < rows.length;
}

/** @param {Overview} all */
function show(all) {
  const { topics, topicsMatched, topicsTotal } = all;
  const name = view().get("topic");
  const only = name === null ? undefined : topics[0];
  const up = duration(all.nowUnixMs - all.startedUnixMs);
  const sizes = `${counted(all.connections.open, "connection")} · ${counted(topicsTotal, "topic")}`;
  setText(part("state"), `${all.version} · up ${up} · ${sizes}`);
  part("topic").hidden = name === null;
  setText(part("topic-name"), only?.name ?? name ?? "");

  if (name === null) showCharts(serverHistory, "slowest shard");
  else if (only) showCharts(topicHistories.get(only.name) ?? [], `all of shard ${only.shard}`);
  else showCharts([], "no shard");

  const hasMore = showSubscriptions(all, only) || topics.length < topicsMatched;
  part("more").hidden = !hasMore || rowLimit === ROWS_MAX;
  fillTable(table("topics"), TOPIC_COLUMNS, topics, it => it.stuckSubscriptions > 0);
  const listed = `${count(topics.length)} of ${count(topicsMatched)}${view().has("search") ? " found" : ""}`;
  const none = name !== null ? "this topic does not exist" : topicsTotal ? "none found" : "none yet";
  setText(part("topics-note"), topicsMatched ? listed : none);
  fillTable(table("shards"), SHARD_COLUMNS, all.shards.filter(it => !only || it.shard === only.shard));
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Overview>}
 */
async function fetchOverview(signal) {
  const query = view();
  query.set("limit", String(rowLimit));
  // The server reads a plus sign literally.
  const response = await fetch(`pelton/overview?${String(query).replaceAll("+", "%20")}`, { signal });
  if (response.ok) return response.json();
  const { reason = `status ${response.status}` } = await response.json().catch(() => ({}));
  throw new Error(reason);
}

/** Polls until it is called again. */
async function poll(delayMs = 0) {
  polling.abort();
  const { signal } = (polling = new AbortController());
  for (;;) {
    await new Promise(resolve => setTimeout(resolve, delayMs));
    const began = performance.now();
    try {
      const all = await fetchOverview(AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]));
      remember(all);
      show(all);
      part("error").hidden = true;
    } catch (error) {
      if (signal.aborted) return;
      rememberGap();
      setText(part("error"), `Update failed: ${error instanceof Error ? error.message : error}. Retrying.`);
      part("error").hidden = false;
    }
    // A slow server spends at most a third of its time on this page.
    delayMs = Math.max(POLL_MS, 2 * (performance.now() - began));
  }
}

function navigate() {
  searchBox.value = view().get("search") ?? "";
  rowLimit = ROWS;
  scrollTo(0, 0);
  poll();
}

searchBox.addEventListener("input", () => {
  const search = searchBox.value.trim();
  const url = `#${new URLSearchParams(search ? { search } : {})}`;
  // A search covers all topics. Going back returns to the topic, and not to each letter typed.
  if (view().has("topic")) history.pushState(null, "", url);
  else history.replaceState(null, "", url);
  poll(TYPING_MS);
});
part("more").addEventListener("click", () => {
  rowLimit = Math.min(5 * rowLimit, ROWS_MAX);
  poll();
});
addEventListener("hashchange", navigate);
navigate();
