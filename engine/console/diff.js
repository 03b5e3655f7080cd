// Compares two texts line by line. Pure.

/** The most pairs of lines that are compared. Above it, the differing part is shown as removed and added whole. */
const PAIRS_MAX = 1_000_000;
/** The equal lines that are kept on each side of a change. */
const CONTEXT_LINES = 2;

/** @typedef {{ kind: "same" | "removed" | "added" | "omitted", text: string }} Line */

/** @type {(kind: Line["kind"], texts: string[]) => Line[]} */
const linesOf = (kind, texts) => texts.map((text) => ({ kind, text }));

/**
 * Aligns two lists of lines by their longest common subsequence.
 * @param {string[]} before
 * @param {string[]} after
 */
function align(before, after) {
  /** @type {Line[]} */
  const lines = [];
  let [i, j] = [0, 0];
  if (before.length * after.length <= PAIRS_MAX) {
    const width = after.length + 1;
    // For each pair of positions, the length of the longest common subsequence of the lines from there on.
    const common = new Uint16Array((before.length + 1) * width);
    for (let row = before.length - 1; row >= 0; row -= 1) {
      for (let column = after.length - 1; column >= 0; column -= 1) {
        const at = row * width + column;
        const isEqual = before[row] === after[column];
        common[at] = isEqual ? common[at + width + 1] + 1 : Math.max(common[at + width], common[at + 1]);
      }
    }
    while (i < before.length && j < after.length) {
      const at = i * width + j;
      const kind = before[i] === after[j] ? "same" : common[at + width] >= common[at + 1] ? "removed" : "added";
      lines.push({ kind, text: kind === "added" ? after[j] : before[i] });
      if (kind !== "added") i += 1;
      if (kind !== "removed") j += 1;
    }
  }
  return lines.concat(linesOf("removed", before.slice(i)), linesOf("added", after.slice(j)));
}

/**
 * The changed lines with their neighbours. One line of the kind `omitted` stands for each run of other lines.
 * @param {string} oldText
 * @param {string} newText
 */
export function diffLines(oldText, newText) {
  const [before, after] = [oldText.split("\n"), newText.split("\n")];
  const shorter = Math.min(before.length, after.length);
  let [start, end] = [0, 0];
  while (start < shorter && before[start] === after[start]) start += 1;
  while (start + end < shorter && before.at(-1 - end) === after.at(-1 - end)) end += 1;
  const all = linesOf("same", before.slice(0, start)).concat(
    align(before.slice(start, before.length - end), after.slice(start, after.length - end)),
    linesOf("same", before.slice(before.length - end)),
  );
  /** @type {Line[]} */
  const shown = [];
  all.forEach((line, at) => {
    const near = all.slice(Math.max(0, at - CONTEXT_LINES), at + CONTEXT_LINES + 1);
    if (near.some(({ kind }) => kind !== "same")) shown.push(line);
    else if (shown.at(-1)?.kind !== "omitted") shown.push({ kind: "omitted", text: "…" });
  });
  return shown;
}
