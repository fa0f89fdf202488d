import assert from "node:assert/strict";
import { createSecretKey, randomBytes } from "node:crypto";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { readGrant } from "../../../src/blocks/access.ts";
import { pageBytes } from "../../../src/blocks/pages.ts";
import { LocatedPages } from "../../../src/client/read/located-pages.ts";
import { chunkChecksumsOf } from "../../../src/lib/codec/chunk-checksums.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { type BlockToken, BlockTokens } from "../../../src/security/block-tokens.ts";
import type { Principal } from "../../../src/security/principal.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { serveLocations } from "../../../src/worker/read/locations.ts";
import { serveDamageReports } from "../../../src/worker/short-circuit/damage-reports.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { peersOf } from "../peers-of.ts";
import {
  blockFileOf,
  blockSizeBytes,
  collect,
  flipByte,
  openStore,
  readOf,
  temporaryDirectory,
  twoTiers,
  write,
} from "../tools.ts";
import { Keyring } from "../../../src/security/keyring.ts";
import type { BlockRange } from "../../../src/blocks/types.ts";
import { requestOf } from "../../../src/blocks/read/wire-tokens.ts";

const options = { deadlineMs: 30_000 };

describe("locating pages for a co-located client", () => {
  const bytes = randomBytes(2 * blockSizeBytes + 300_000);
  const tokens = new BlockTokens(
    new Keyring(() => [createSecretKey(randomBytes(32))]),
    300_000,
    systemClock,
    () => undefined,
  );
  let root: { path: string; remove(): Promise<void> };
  let ufs: UnderFileSystem;
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let loader: BlockLoader;
  let server: RpcServer;
  let client: RpcClient;
  let fingerprint: string;
  let isLocal: boolean;
  let hasPeer: boolean;
  /** Replaces the principal of the connection. */
  let user: Principal | undefined;

  beforeEach(async () => {
    root = await temporaryDirectory();
    [isLocal, hasPeer, user] = [true, false, undefined];
    const under = join(root.path, "under");
    await mkdir(under);
    await writeFile(join(under, "file"), bytes);
    ufs = await openUfs({ uri: `file://${under}`, readOnly: false, options: {} });
    fingerprint = (await ufs.stat("file"))!.fingerprint;
    ({ blockStore, writers } = await openStore(twoTiers(root.path, [16 * blockSizeBytes, 1])));
    const mounts = { get: () => Promise.resolve(ufs) };
    server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger });
    const handle = server.handle.bind(server);
    server.handle = (method, handler) =>
      handle(method, (request, { connection, signal, principal }) =>
        handler(request, { connection, signal, principal: user ?? principal } as never),
      );
    const shared = () => (isLocal ? new Set(blockStore.tiers[0]!.directories) : undefined);
    const peer = {
      // The other worker has only the first page of each block.
      read: async function* (_: WorkerId, { blockIndex, offset }: BlockRange) {
        const start = blockIndex * blockSizeBytes;
        if (hasPeer && offset < pageBytes) yield bytes.subarray(start + offset, start + pageBytes);
        throw new WeirError("NotFound", "Cannot read: no replica");
      },
    };
    const [own, other] = [1 as WorkerId, 2 as WorkerId];
    const peers = peersOf({ own, others: [other], client: peer, blockSizeBytes, isAlone: true });
    loader = new BlockLoader({
      clusterId: () => "c",
      blockStore,
      mounts,
      peers,
      logger: silentLogger,
    });
    serveLocations(server, { blockStore, loader, tokens }, shared);
    serveDamageReports(server, blockStore, shared);
    client = new RpcClient({ host: "127.0.0.1", port: server.port, logger: silentLogger });
  });
  afterEach(async () => {
    client.close();
    await server.close();
    await loader.close();
    await blockStore.close();
    await ufs.close();
    await root.remove();
  });

  const rangeOf = (blockIndex: number, offset: number, length: number): BlockRange => {
    const blockLength = Math.min(blockSizeBytes, bytes.length - blockIndex * blockSizeBytes);
    const read = readOf(
      blockFileOf(1),
      { blockIndex, offset, length, blockLength },
      { path: "file", fingerprint },
    );
    return { ...read, ufs: read.ufs };
  };
  /** Returns the path and the located bytes of the block, after checking them and their CRCs. */
  const locate = async (range: BlockRange, token?: BlockToken) => {
    const request = requestOf([{ ...range, token }]);
    const { paths, places } = await client.call(workerApi.locatePages, request, options);
    if (places[0] === undefined) return undefined;
    const { file, position, offset, length, crcs } = places[0];
    const found = (await readFile(paths[file]!)).subarray(position, position + length);
    const start = range.blockIndex * blockSizeBytes + offset;
    assert.ok(found.equals(bytes.subarray(start, start + length)));
    assert.deepEqual(crcs, [...chunkChecksumsOf(found)]);
    return { path: paths[file]!, range: [offset, length] };
  };

  it("loads the pages of a range only if it names the UFS", async () => {
    const range = rangeOf(1, pageBytes + 5, pageBytes);
    assert.equal(await locate({ ...range, ufs: undefined }), undefined);
    assert.deepEqual((await locate(range))?.range, [pageBytes, 2 * pageBytes]);
    assert.ok(await locate({ ...range, ufs: undefined }));
    assert.deepEqual((await locate(rangeOf(2, 299_999, 1)))?.range, [
      pageBytes,
      300_000 - pageBytes,
    ]);
    assert.equal(loader.storeBytes, pageBytes + 300_000);
    assert.deepEqual((await locate(rangeOf(1, 3 * pageBytes, 1)))?.range, [
      pageBytes,
      3 * pageBytes,
    ]);
  });

  it("keeps a client waiting while its range arrives for longer than a call may take", async () => {
    const range = rangeOf(1, 0, 3 * pageBytes);
    const secondCall = Promise.withResolvers<true>();
    const read = ufs.read.bind(ufs);
    ufs.read = async function* (path, request) {
      const all = await collect(read(path, { ...request, into: undefined }));
      yield all.subarray(0, pageBytes);
      await secondCall.promise;
      yield all.subarray(pageBytes);
    };
    let calls = 0;
    const call: RpcClient["call"] = (...args) => {
      if (++calls === 2) secondCall.resolve(true);
      return client.call(args[0], args[1], options);
    };
    const worker = { id: 1, connection: { call }, directoryOf: () => ({}) };
    const pages = new LocatedPages(systemClock);
    assert.equal(await pages.locate(worker as never, [range]), "missed");
    assert.ok(pages.has(range, range.length));
    assert.equal(loader.storeBytes, range.length);
    pages.close();
  }).timeout(30_000);

  it("stops waiting for a range that never finishes arriving", async () => {
    let calls = 0;
    const call = async () => {
      assert.ok(++calls <= 1000);
      return { paths: [], places: [], isLoading: true };
    };
    const [pages, range] = [new LocatedPages(systemClock), rangeOf(1, 0, pageBytes)];
    assert.equal(await pages.locate({ id: 1, connection: { call } } as never, [range]), "missed");
    assert.deepEqual([calls, pages.has(range, range.length)], [41, false]);
    pages.close();
  });

  it("locates written data", async () => {
    await write(writers, blockFileOf(1), bytes);
    assert.deepEqual((await locate(rangeOf(2, 10, 270_000)))?.range, [0, 300_000]);
    assert.deepEqual((await locate(rangeOf(1, pageBytes, 1)))?.range, [0, blockSizeBytes]);
    assert.equal(loader.storeBytes, 0);
  });

  it("reads from the UFS only what other workers lack", async () => {
    hasPeer = true;
    assert.ok(await locate({ ...rangeOf(1, 0, 3 * pageBytes), holders: [2 as WorkerId] }));
    assert.equal(loader.storeBytes, 2 * pageBytes);
  });

  it("fetches a page again after a client has reported it as corrupt", async () => {
    const range = rangeOf(1, 0, 3 * pageBytes);
    const offset = pageBytes + 70_000;
    await flipByte((await locate(range))!.path, offset);
    await client.call(workerApi.verifyBlock, { ...range, offset }, options);
    assert.ok(await locate(range));
    assert.equal(loader.storeBytes, 4 * pageBytes);
  });

  it("loads nothing for a client that has not proved to be local", async () => {
    isLocal = false;
    assert.equal(await locate(rangeOf(0, 0, 1)), undefined);
    assert.equal(loader.storeBytes, 0);
  });

  it("rejects a range outside its block, and a block at the wrong offset", async () => {
    const range = rangeOf(1, 0, 1);
    for (const wrong of [{ offset: blockSizeBytes }, { blockIndex: 0 }, { length: 0 }]) {
      await assert.rejects(locate({ ...range, ...wrong }), (error) =>
        hasCode(error, "InvalidArgument"),
      );
    }
  });

  it("loads for an ordinary user only what a token allows", async () => {
    user = { kind: "token", role: "user", uid: 54_321 } as Principal;
    const range = rangeOf(2, 0, 1);
    const grants = [readGrant({ ...range, cache: true }, blockSizeBytes)];
    const token = tokens.issue({ mode: "read", owner: "u/54321", grants });
    const other = { ...range, blockFile: blockFileOf(2) };
    const forged = { ...token, grants: [{ ...grants[0]!, ...other.blockFile }] };
    assert.equal(await locate(range), undefined);
    for (const each of [token, forged]) assert.equal(await locate(other, each), undefined);
    assert.equal(await locate({ ...range, blockLength: 10 }, token), undefined);
    assert.equal(
      await locate({ ...range, ufs: { ...range.ufs!, path: "./file" } }, token),
      undefined,
    );
    assert.equal(loader.storeBytes, 0);
    assert.ok(await locate(range, token));
  });
});
