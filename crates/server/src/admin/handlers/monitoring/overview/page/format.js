// Numbers and names as text.

const THREE_DIGITS = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const WHOLE = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });

/**
 * @param {number} value
 * @param {string[]} units each a thousand times the one before
 */
function scaled(value, units) {
  let at = 0;
  for (; value >= 999.5 && at < units.length - 1; at++) value /= 1000;
  return THREE_DIGITS.format(value) + units[at];
}

/** @param {number} value */
const count = value => WHOLE.format(value);

/** @param {number} value */
const compact = value => scaled(value, ["", "k", "M", "G"]);

/** @param {number} perSecond */
const rate = perSecond => count(perSecond > 0 ? Math.max(perSecond, 1) : 0);

/** @param {number} value */
const bytes = value => scaled(value, [" B", " kB", " MB", " GB", " TB"]);

/** @param {number | null} ns */
const latency = ns => (ns === null ? "–" : scaled(ns, [" ns", " µs", " ms", " s"]));

/** @param {number} ms */
function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  return seconds < 3600 ? `${Math.floor(seconds / 60)} min` : `${(seconds / 3600).toFixed(1)} h`;
}

/**
 * @param {number} value
 * @param {string} noun
 */
const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/**
 * Returns the shortest spelling that clients accept for a topic.
 * @param {string} topic
 */
const shortName = topic => topic.replace(/^persistent:\/\/(public\/default\/)?/, "");

// Characters that reorder text or are invisible. The terminal commands escape the same ones.
const UNPRINTABLE = String.raw`(?!\p{Variation_Selector})[\p{Cc}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}\ufff9-\ufffb\u{13430}-\u{1343f}]`;
const JOINABLE = String.raw`(?!${UNPRINTABLE})\P{ASCII}`;
const ESCAPED = new RegExp(String.raw`(?!\n|(?<=${JOINABLE})[\u200c\u200d]${JOINABLE})${UNPRINTABLE}`, "gu");

/**
 * Spells out unprintable characters, such as `\u{202e}`. It keeps line breaks, and the joiners with which
 * emoji and scripts such as Persian are spelled.
 * @param {string} text
 */
const printable = text => text.replace(ESCAPED, it => `\\u{${it.codePointAt(0)?.toString(16)}}`);
