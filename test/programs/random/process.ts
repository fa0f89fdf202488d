/**
 * Makes random calls. Arguments: `PLACE TWIN SEED SECONDS`. Each call must give the same result in
 * the local directory TWIN. If TWIN is `-`, PLACE is shared with other processes, and only errors
 * caused by races are allowed.
 */
import { closeSync, mkdirSync } from "node:fs";
import { seededRandom } from "../../../src/lib/clock.ts";
import { Calls, type Tree } from "./calls.ts";

/** Errors caused by another process removing or replacing a name. */
const errorsOfOthers = new Set(
  "ENOENT EEXIST ENOTDIR EISDIR ENOTEMPTY EINVAL ELOOP EPERM EBADF".split(" "),
);
const shownSteps = 20;

const [place, twin, seed, seconds] = process.argv.slice(2) as [string, string, string, string];
const calls = new Calls(seededRandom(Number(seed)));
const trees: Tree[] = [place, ...(twin === "-" ? [] : [twin])].map((root) => {
  mkdirSync(root, { recursive: true });
  return { root, isShared: twin === "-", open: new Map() };
});
const untilMs = performance.now() + Number(seconds) * 1000;
const steps: string[] = [];

let count = 0;
for (; performance.now() < untilMs; count++) {
  const { text, make } = calls.draw();
  const [came, wanted] = trees.map((tree) => {
    try {
      return JSON.stringify(make(tree) ?? "done");
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === undefined) throw error;
      return code;
    }
  });
  steps.push(`${text}: ${came!}`);
  if (steps.length > shownSteps) steps.shift();
  const isGood =
    wanted === undefined ? !/^E/.test(came!) || errorsOfOthers.has(came!) : came === wanted;
  if (isGood) continue;
  process.stdout.write(`seed ${seed}, step ${count}: ${text}: ${came!}`);
  process.stdout.write(wanted === undefined ? "\n" : `, wanted ${wanted}\n`);
  process.stdout.write(`after\n  ${steps.slice(0, -1).join("\n  ")}\n`);
  process.exit(1);
}
for (const { open } of trees) for (const descriptor of open.values()) closeSync(descriptor);
process.stdout.write(`${count}\n`);
