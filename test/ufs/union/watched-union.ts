/**
 * A union of three directories whose layer changes can be observed and interrupted, as by a crash.
 */
import assert from "node:assert/strict";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { WeirError } from "../../../src/lib/errors.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { readOnlyView } from "../../../src/ufs/read-only.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { readWhole } from "../../contract/ufs.ts";
import { withTempDir } from "../../support/temp-dir.ts";

/** "hot" is written, "archive" is read-only. */
export const orders = [
  ["hot", "cold", "archive"],
  ["cold", "archive", "hot"],
] as const;
type Order = (typeof orders)[number];

export interface WatchedUnion extends Record<Order[number], UnderFileSystem> {
  readonly ufs: UnionFileSystem;
  /** The same union, which waits for `before` ahead of each call that may change a layer. */
  readonly watched: (before: () => Promise<void>) => UnionFileSystem;
}

const looks = new Set<string | symbol>(["list", "stat", "read", "previousFingerprints"]);

function watch(ufs: UnderFileSystem, before: () => Promise<void>): UnderFileSystem {
  return new Proxy(ufs, {
    get: (_target, key) => {
      const value: unknown = Reflect.get(ufs, key);
      if (typeof value !== "function") return value;
      const call = (...args: unknown[]): unknown => Reflect.apply(value, ufs, args);
      return looks.has(key) ? call : (...args: unknown[]) => before().then(() => call(...args));
    },
  });
}

export function withUnion<T>(order: Order, use: (of: WatchedUnion) => Promise<T>): Promise<T> {
  return withTempDir(async (directory) => {
    const open = async (name: string) => {
      const root = join(directory, name);
      await mkdir(root);
      return openUfs({ uri: pathToFileURL(root).href, readOnly: false, options: {} });
    };
    const stores = {
      hot: await open("hot"),
      cold: await open("cold"),
      archive: await open("archive"),
    };
    const watched = (before: () => Promise<void>) => {
      const layers = order.map((name) => ({
        name,
        ufs: name === "archive" ? readOnlyView(stores[name]) : watch(stores[name], before),
      }));
      return new UnionFileSystem({ uri: "union://watched", layers, writeLayer: "hot" });
    };
    return use({ ...stores, watched, ufs: watched(() => Promise.resolve()) });
  });
}

/** Runs an action until it is interrupted, then retries it to completion. */
type Retried = <T>(act: (ufs: UnionFileSystem) => Promise<T>) => Promise<T>;

/**
 * Runs `use` on a new union for each interruption point: before each mutating call and after the
 * last. Interrupting a read-only call is equivalent to the next of these points.
 */
export async function atEveryCut(
  order: Order,
  use: (of: WatchedUnion, retried: Retried) => Promise<void>,
): Promise<void> {
  for (let cut = 0; ; cut++) {
    let left = cut;
    const dead = new WeirError("Cancelled", "Cannot go on: it is cut short");
    await withUnion(order, (of) =>
      use(of, async (act) => {
        const dying = of.watched(() => (left-- > 0 ? Promise.resolve() : Promise.reject(dead)));
        await act(dying).catch((thrown: unknown) => assert(left < 0, String(thrown)));
        return act(of.ufs);
      }),
    ).catch((cause: unknown) => {
      throw new Error(`Cut short after ${cut} changes`, { cause });
    });
    if (left >= 0) return;
  }
}

export async function text(
  ufs: UnderFileSystem,
  path: string,
  fingerprint?: string,
): Promise<string> {
  return (await readWhole(ufs, path, fingerprint === undefined ? {} : { fingerprint })).toString();
}
