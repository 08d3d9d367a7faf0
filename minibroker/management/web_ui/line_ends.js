// Preserves the invisible parts of an edited text. A textarea converts every line end to LF, and lets
// the user delete or displace a byte order mark without noticing.

const BOM = "\ufeff";
const LINE_END = /\r\n?|\n/g;
const MAX_EDITS = 1000; // insertions and deletions; with more, lines are paired by their position

const markOf = (text) => (text.startsWith(BOM) ? BOM : "");

export const editableText = (text) => text.slice(markOf(text).length).replace(LINE_END, "\n");

// Returns a Map from the positions of the unchanged items in `after` to those in `before`, by Myers's
// difference algorithm. It is empty if there are too many edits.
function unchanged(before, after) {
  const furthest = new Map([[1, { start: 0, end: 0 }]]); // the last run of equal items, by its shift
  for (let edits = 0; edits <= MAX_EDITS; edits += 1) {
    for (let shift = -edits; shift <= edits; shift += 2) {
      const isInsertion = shift === -edits || (shift < edits && furthest.get(shift - 1).end < furthest.get(shift + 1).end);
      const previous = furthest.get(isInsertion ? shift + 1 : shift - 1);
      const start = previous.end + (isInsertion ? 0 : 1);
      let end = start;
      while (end < before.length && before[end] === after[end - shift]) end += 1;
      furthest.set(shift, { start, end, shift, previous });
      if (end >= before.length && end - shift >= after.length) return positionsOf(furthest.get(shift));
    }
  }
  return new Map();
}

function positionsOf(lastRun) {
  const positions = new Map();
  for (let run = lastRun; run; run = run.previous) {
    for (let at = run.start; at < run.end; at += 1) positions.set(at - run.shift, at);
  }
  return positions;
}

// Returns the length of the common start and end. A line that was joined to an earlier one keeps its end.
function similarity(one, other) {
  const length = Math.min(one.length, other.length);
  let [start, end] = [0, 0];
  while (start < length && one[start] === other[start]) start += 1;
  while (end < length && one.at(-1 - end) === other.at(-1 - end)) end += 1;
  return end === length && length > 0 ? Infinity : start + end;
}

// Pairs a block of edited lines with the lines that they replace. An inserted block returns -1 for each line.
function editedOrigins(before, after) {
  const isByPosition = before.length === after.length || before.length === 0 || before.length * after.length > MAX_EDITS ** 2;
  return after.map((line, at) => {
    if (isByPosition) return Math.min(at, before.length - 1);
    const scores = before.map((each) => similarity(each, line));
    return scores.reduce((best, score, index) => (score > scores[best] ? index : best), 0);
  });
}

// Returns, for each line of `after`, the position of the line in `before` whose end it gets.
function origins(before, after) {
  let shared = 0; // equal lines at the start and at the end are found even with too many edits
  while (shared < before.length && before[shared] === after[shared]) shared += 1;
  let tail = 0;
  while (shared + tail < Math.min(before.length, after.length) && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;
  const kept = unchanged(before.slice(shared, before.length - tail), after.slice(shared, after.length - tail));
  // Repeated lines can be paired in several ways, of which editing in place is the most likely.
  const inPlace = after.filter((line, at) => line === before[at]).length;
  if (before.length === after.length && inPlace >= shared + kept.size + tail) return [...after.keys()];
  const found = [];
  let next = 0; // the first line of `before` that is not paired yet
  for (let at = 0; at <= after.length; at += 1) {
    let origin = at;
    if (at >= after.length - tail) origin = at + before.length - after.length;
    else if (kept.has(at - shared)) origin = kept.get(at - shared) + shared;
    else if (at >= shared) continue;
    for (const each of editedOrigins(before.slice(next, origin), after.slice(found.length, at))) found.push(Math.max(next + each, 0));
    found.push(origin);
    next = origin + 1;
  }
  return found;
}

// Returns a textarea's text with the original's byte order mark and line ends. A new line ends as its neighbour does.
export function withOriginalLineEnds(original, entered) {
  const ends = original.match(LINE_END) ?? ["\n"];
  const mark = markOf(original);
  if (ends.every((each) => each === ends[0])) return mark + entered.replaceAll("\n", ends[0]);
  const found = origins(editableText(original).split("\n"), entered.split("\n")).values();
  return mark + entered.replaceAll("\n", () => ends[found.next().value] ?? ends.at(-1));
}
