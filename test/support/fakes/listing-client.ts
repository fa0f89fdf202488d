/** A client whose listings are generated, so that they can have any length and any names. */
import type { WeirClient } from "../../../src/client/client.ts";
import { scanEntries } from "../../../src/client/trash/scan.ts";

/** The commands that list what `listingClient` generates. */
export const listings = [
  "fs ls /t",
  "fs ls -r /t",
  "fs du -a -d 1 /t",
  "data-set files /t",
  "data-set diff /t 1",
  "writeback ls",
  "writeback conflicts",
  "lineage ls",
  "lineage show 1 --files",
  "lineage show 1 --inputs",
  "user ls",
  "token ls",
];
/** These must read everything before they know their first row. */
export const sortedListings = ["trash ls", "trash ls /t --all", "policy ls", "fs quota"];

/**
 * @param count The number of items in each listing.
 * @param nameOf Returns the name of an item, as UTF-8 text.
 */
export function listingClient(count: number, nameOf: (n: number) => string): WeirClient {
  const time = { sec: 1, nsec: 0 };
  const status = (inode: number, kind: string) => ({
    ...{ inode, kind, mode: 0o644, uid: 0, gid: 0, size: 1, nlink: 1, version: 1, mountId: 1 },
    ...{ mtime: time, ctime: time, atime: time, persistence: "persisted" },
  });
  const listing = <T>(itemOf: (item: { n: number; name: string; path: string }) => T) =>
    async function* () {
      for (let n = 1; n <= count; n++) {
        const name = Buffer.from(nameOf(n)).toString("latin1");
        yield itemOf({ n, name, path: `/t/${name}` });
      }
    };
  const text = (name: string) => Buffer.from(name, "latin1").toString();
  const files = listing(({ path }) => ({ path, size: 1 }));
  const usage = { bytes: 1, unpersistedBytes: 0, files: 1, directories: 0 };
  const deleted = { size: 1, uid: 0, user: "root", deletedAt: time, remainingMs: 1 };
  const trashed = listing(({ n, path }) => ({
    ...{ ...deleted, id: n, path, inode: n + 2, parent: 2, kind: "file" },
  }));
  const trashedTree = async function* () {
    yield { ...deleted, id: count + 1, path: "/t", inode: 2, parent: 1, kind: "directory" };
    yield* trashed();
  };
  const client = {
    close: async () => undefined,
    stat: async () => status(2, "directory"),
    list: listing(({ n, name }) => ({ name, status: status(n + 2, "file") })),
    walk: listing(({ n, path }) => ({ path, status: status(n + 2, "file") })),
    policies: {
      usageOf: async (all: number[]) => all.map((inode) => ({ inode, usage, complete: true })),
      linkTargets: async () => ({ hasLinks: false }),
      all: listing(({ n, path }) => ({ path, inode: n, policy: { quota: { bytes: n } } })),
    },
    dataSets: {
      fileList: async () => files(),
      compare: listing(({ name }) => ({ kind: "added", key: name })),
    },
    writeback: {
      pages: listing(({ n, name }) => ({
        writeback: [
          {
            ...{ op: n, mount: "/t", path: name, kind: "persist", state: "failed", attempts: 1 },
            ...{ error: `Cannot write "${name}"`, wait: { reason: "failed", detail: "failed" } },
          },
        ],
        unqueued: [],
      })),
      allConflicts: listing(({ name, path }) => ({ id: "a", path, detail: text(name), at: time })),
    },
    lineages: {
      all: listing(({ n, name, path }) => ({
        ...{ id: n, name: text(name), state: "done", inputs: [], outputs: [{ path }] },
        ...{ owner: { uid: 0 }, job: { argv: [text(name)], environment: {} }, attempts: [] },
      })),
      conditions: async () => new Map(),
      manifest: files,
      inputFiles: files,
    },
    jobs: { states: async () => new Map() },
    runs: { resolve: async () => 1 },
    users: {
      all: listing(({ name }) => ({
        ...{
          name: text(name),
          role: "user",
          uid: 1,
          gid: 1,
          groups: [],
          tokens: [{ id: "a", expiresAtMs: 1 }],
        },
      })),
    },
    trash: {
      scan: (path: string) => scanEntries((path === "/" ? trashed() : trashedTree()) as never),
    },
  };
  return client as unknown as WeirClient;
}
