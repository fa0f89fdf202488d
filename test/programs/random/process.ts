/**
 * One process that makes random calls: `PLACE TWIN SEED SECONDS`. With a twin, a directory on a local disk, each call is made
 * in both and must come to the same. Without one (`-`) others work in the same place, and only some errors may come of it.
 */
import { closeSync, mkdirSync } from "node:fs";
import { seededRandom } from "../../../src/lib/clock.ts";
import { Calls, type Tree } from "./calls.ts";

/** That others took a name away, or put something else there. */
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
