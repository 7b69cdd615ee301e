// The tables. Names come from clients, so they are only ever set as text.

/**
 * @template Row
 * @typedef {[title: string, style: string, text: (row: Row) => string, topic?: (row: Row) => string]} Column
 *   With `topic`, its cells link to that topic's view.
 */

/** @typedef {Subscription & { topic: string, nowUnixMs: number }} SubscriptionRow */

/** @type {Column<SubscriptionRow>[]} */
const SUBSCRIPTION_COLUMNS = [
  ["Topic", "name", it => shortName(it.topic), it => it.topic],
  ["Subscription", "name", it => it.name],
  ["State", "state", it => (it.stuck ? "stuck" : "ok")],
  ["Type", "", it => it.type],
  ["Consumers", "number", it => count(it.consumers)],
  ["Backlog", "number", it => count(it.backlogMessages)],
  ["Unacked", "number", it => count(it.unackedMessages)],
  ["Out msg/s", "number", it => rate(it.rateOut)],
  ["Acked msg/s", "number", it => rate(it.rateAcked)],
  ["Ack p50", "number", it => latency(it.endToEnd?.p50Ns ?? null)],
  ["Ack p99", "number", it => latency(it.endToEnd?.p99Ns ?? null)],
  ["Why it waits", "prose", whyItWaits],
];

/** @type {Column<Topic>[]} */
const TOPIC_COLUMNS = [
  ["Topic", "name", it => shortName(it.name), it => it.name],
  ["Shard", "number", it => String(it.shard)],
  ["Producers", "number", it => count(it.producers)],
  ["Subscriptions", "number", it => count(it.subscriptionsTotal)],
  ["Stuck", "number state", it => count(it.stuckSubscriptions)],
  ["In msg/s", "number", it => rate(it.rateIn)],
  ["Out msg/s", "number", it => rate(it.rateOut)],
  ["Backlog", "number", it => count(it.backlogMessages)],
  ["Published", "number", it => count(it.messages)],
  ["Stored", "number", it => bytes(it.bytes)],
];

/** @type {Column<Shard>[]} */
const SHARD_COLUMNS = [
  ["Shard", "", it => String(it.shard)],
  ["Topics", "number", it => count(it.topics)],
  ["Busy", "number", it => `${count(it.busyShare * 100)} %`],
  ["Control queue", "number", it => count(it.controlDepth)],
  ["Data queue", "number", it => count(it.dataDepth)],
  ["Turn p50", "number", it => latency(it.turn.p50Ns)],
  ["Turn p99", "number", it => latency(it.turn.p99Ns)],
  ["Control wait p99", "number", it => latency(it.controlWait.p99Ns)],
  ["Sync p50", "number", it => latency(it.sync.p50Ns)],
  ["Sync p99", "number", it => latency(it.sync.p99Ns)],
  ["Read p99", "number", it => latency(it.read.p99Ns)],
];

/** @param {SubscriptionRow} row */
function whyItWaits({ waits, waitsTotal, nowUnixMs }) {
  const lines = waits.map(wait => `${wait.why} (for ${duration(nowUnixMs - wait.sinceUnixMs)})`);
  if (waitsTotal > waits.length) lines.push(`and ${count(waitsTotal - waits.length)} more`);
  return lines.join("\n");
}

/**
 * Leaves unchanged text alone, so that a selection survives an update.
 * @param {Element} element
 * @param {string} text
 */
function setText(element, text) {
  const shown = printable(text);
  if (element.textContent !== shown) element.textContent = shown;
}

/**
 * Updates a table in place, so that its links keep the focus.
 * @template Row
 * @param {HTMLTableElement} table
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 * @param {(row: Row) => boolean} isStuck
 */
function fillTable(table, columns, rows, isStuck = () => false) {
  if (!table.tHead) {
    const titles = columns.map(([textContent, className]) =>
      Object.assign(document.createElement("th"), { textContent, className }),
    );
    table.createTHead().insertRow().append(...titles);
  }
  const body = table.tBodies[0] ?? table.createTBody();
  while (body.rows.length > rows.length) body.deleteRow(-1);
  rows.forEach((row, at) => {
    const line = body.rows[at] ?? body.insertRow();
    line.classList.toggle("stuck", isStuck(row));
    columns.forEach(([, className, text, topic], column) => {
      const cell = line.cells[column] ?? Object.assign(line.insertCell(), { className });
      if (!topic) return setText(cell, text(row));
      const link = cell.querySelector("a") ?? cell.appendChild(document.createElement("a"));
      link.href = `#${new URLSearchParams({ topic: topic(row) })}`;
      link.title = printable(topic(row));
      setText(link, text(row));
    });
  });
}
