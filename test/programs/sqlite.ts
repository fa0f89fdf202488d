/**
 * Several processes write to one SQLite database. First the writers are killed, then the mount.
 * Each time, the database must be intact and contain every committed transaction.
 */
import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { Place, Program } from "./program.ts";
import { run } from "./run.ts";

const path = join(import.meta.dirname, "scripts/sqlite.py");

export const sqlite: Program = {
  does: "commits by 8 processes to one database, which are killed, and then the mount",
  isCompared: false,
  run: async (place) => {
    const [writers, commits] = place.isShort ? [3, 6] : [8, 400];
    await run(["python3", path, "make"], place.directory);
    const committed = new Map<number, number>();
    for (const how of ["writers", "mount"] as const) {
      await writeUntil(place, { committed, writers, commits, how });
      const state = await run(["python3", path, "check"], place.directory);
      const [integrity, ...lines] = state.trim().split("\n");
      assert.equal(integrity, "ok");
      const found = new Map(lines.map((line) => line.split(" ").map(Number) as [number, number]));
      for (const [who, count] of committed) {
        const has = found.get(who) ?? 0;
        // The acknowledgement of the last commit may have been lost.
        assert.ok(has === count || has === count + 1, `${how}: ${who} has ${has}, wanted ${count}`);
      }
    }
    return `${[...committed.values()].reduce((sum, each) => sum + each, 0)} commits`;
  },
};

async function writeUntil(
  place: Place,
  options: {
    readonly committed: Map<number, number>;
    readonly writers: number;
    readonly commits: number;
    readonly how: "writers" | "mount";
  },
): Promise<void> {
  const { committed, writers, commits, how } = options;
  let left = commits;
  const kill = (children: readonly ChildProcess[]) => {
    for (const child of children) child.kill("SIGKILL");
  };
  let enough = () => {};
  const isEnough = new Promise<void>((resolve) => (enough = resolve));
  const children: ChildProcess[] = [];
  const ends = Array.from({ length: writers }, async (_, who) => {
    const child = spawn("python3", [path, "write", String(who)], {
      cwd: place.directory,
      stdio: ["ignore", "pipe", "pipe"],
    });
    children.push(child);
    const ended = once(child, "close");
    let complaint = "";
    child.stderr.on("data", (text: Buffer) => (complaint += text.toString()));
    for await (const line of createInterface({ input: child.stdout })) {
      committed.set(who, Number(line));
      if (--left === 0) enough();
    }
    await ended;
    if (left > 0) throw new Error(`A writer ended by itself: ${complaint}`);
  });
  try {
    await Promise.race([isEnough, Promise.all(ends)]);
    if (how === "mount") await place.restart();
  } finally {
    kill(children);
    await Promise.allSettled(ends);
  }
}
