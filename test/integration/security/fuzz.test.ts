/**
 * Fuzzes every port of a real cluster. The input is the same in each run; set FUZZ_SEED to
 * explore, and FUZZ_RUNS for more cases per target.
 */
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { inspect } from "node:util";
import * as fc from "fast-check";
import type { BlockConnection } from "../../../src/blocks/nats-connection/connection.ts";
import {
  blockRange,
  decodeMessage,
  encodeMessage,
  type Header,
  header,
  inboxRoot,
  type OpenHeader,
  streamOfInbox,
  workerSubject,
} from "../../../src/blocks/messages.ts";
import { maxWritesPerUser } from "../../../src/blocks/flow-control/user-streams.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { crc32 } from "../../../src/lib/codec/crc32.ts";
import { isVersionMismatch } from "../../../src/lib/codec/version-mismatch.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId, SessionId, WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import {
  type ClientCommand,
  clientCommand,
  clientCommands,
} from "../../../src/rpc/protocol/client-commands.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { authenticate, type Method, type StreamMethod } from "../../../src/rpc/tcp/method.ts";
import { encodeBody, encodeFrame, isRemote } from "../../../src/rpc/tcp/wire.ts";
import type { Credentials } from "../../../src/security/tls/credentials.ts";
import { connectTo } from "../../../src/security/tls/tls.ts";
import { openBlockConnection } from "../../support/block-connection.ts";
import { eventually } from "../../support/eventually.ts";
import {
  extremeValues,
  framed,
  hostilePayloads,
  hostileStreams,
} from "../../support/hostile-values.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { natsPortOf } from "../../support/worker-nats.ts";
import { firstReadOf } from "../../support/raw-blocks.ts";
import { configOfUser } from "../../support/users.ts";
import { requestOf } from "../../../src/blocks/read/wire-tokens.ts";

const seed = Number(process.env["FUZZ_SEED"] ?? 1);
const runs = Number(process.env["FUZZ_RUNS"] ?? 25);
/** Number of commands in flight. */
const batch = 40;
const uid = 15_002;
const maxResidentMiB = 512;
const limits = { deadlineMs: 10_000 };
const content = Buffer.from("content");

/** Cases are not shrunk, because each one changes the cluster. */
const cases = <T>(values: fc.Arbitrary<T>, numRuns = runs) => fc.sample(values, { seed, numRuns });

describe(`Fuzzing with seed ${seed}`, () => {
  let cluster: LocalCluster;
  let admin: WeirClient;
  let user: WeirClient;
  let other: WeirClient;
  let credentials: Credentials;
  let nats: BlockConnection;
  let worker: { id: WorkerId; host: string; port: number };
  let root: InodeId;
  let session: SessionId;
  let sequence: number;
  let files = 0;
  const findings: string[] = [];

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-fuzz-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    await admin.setAttributes("/", { mode: 0o1777 });
    root = (await admin.stat("/")).inode;
    const config = await configOfUser(cluster, { uid });
    user = await WeirClient.connect({ config, logger, name: "user" });
    other = await WeirClient.connect({
      config: await configOfUser(cluster, { uid: uid + 1 }),
      logger,
      name: "other",
    });
    credentials = user.masters.credentials!;
    nats = await openBlockConnection(config, credentials);
    const { id, address } = (await admin.inodes.workers.live())[0]!;
    worker = { id, host: "127.0.0.1", port: Number(address.split(":")[1]) };
  });

  beforeEach(async () => {
    ({ session } = await user.masters.leader.call(
      masterApi.openSession,
      { clientName: "fuzz" },
      limits,
    ));
    sequence = 0;
  });

  after(async () => {
    await Promise.allSettled([nats, user, other, admin].map((each) => each.close()));
    await cluster.kill();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  async function assertHealthy(): Promise<void> {
    assert(nats.connected, "the NATS server has crashed");
    for (const server of [...cluster.masters, ...cluster.workers]) {
      const log = await server.log();
      assert(server.running, `${server.name} crashed: ${log.slice(-2000)}\n${findings[0] ?? ""}`);
      findings.push(...(log.match(/^.*(a call failed|Warning:).*$/gm) ?? []));
      const [, peakKiB] = /VmHWM:\s+(\d+)/.exec(
        await readFile(`/proc/${server.pid!}/status`, "utf8"),
      )!;
      assert(Number(peakKiB) < maxResidentMiB * 1024, `${server.name} used ${peakKiB!} KiB`);
    }
    assert.deepEqual(findings.splice(0, Infinity).slice(0, 10), []);
    // Stored extremes must not break the reports that include them.
    const all = {
      inode: root,
      inodes: [root],
      directory: root,
      limit: 1000,
      consistency: "linearizable",
    };
    for (const name of [
      "list",
      "usageOf",
      "statFs",
      "treeOps",
      "lineages",
      "policies",
      "problems",
      "dirtyFiles",
    ] as const) {
      await admin.masters.leader.call<object, unknown>(masterApi[name], all, limits);
    }
    const path = `/healthy-${files++}`;
    await other.writeFile(path, content);
    assert(content.equals(await buffer(admin.readFile(path))));
  }

  /** Records any failure other than a deliberate refusal or the client's own timeout. */
  const noteFailure = (input: unknown) => (error: unknown) => {
    const isClear =
      error instanceof WeirError &&
      error.code !== "Internal" &&
      (["DeadlineExceeded", "Cancelled"].includes(error.code) ||
        isRemote(error) ||
        isVersionMismatch(error));
    if (!isClear)
      findings.push(`${String(error)} for ${inspect(input, { depth: 6, maxStringLength: 40 })}`);
    return undefined;
  };

  /** Sends a command as the user, without the client's checks and retries. */
  async function send(command: ClientCommand) {
    const order = {
      session,
      sequence: ++sequence,
      acknowledgedBelow: Math.max(0, sequence - batch),
      atomic: false,
    };
    const { results, writeTokens } = await user.masters.leader.call(
      masterApi.mutate,
      { ...order, commands: [command] },
      limits,
    );
    return { ...results[0]!, token: writeTokens?.[0] };
  }

  /** Creates a file and takes its write lease. */
  async function leased(): Promise<OpenHeader> {
    const created = await send({
      kind: "create",
      parent: root,
      name: `leased-${files++}`,
      fileKind: "file",
      mode: 0o600,
      uid,
      gid: uid,
      target: undefined,
      lease: true,
      exclusive: true,
      writeType: undefined,
    });
    assert(created.ok, inspect(created));
    const blockFile = { inode: created.status!.inode, writeId: created.writeId! };
    return {
      kind: "open",
      blockFile,
      resumeAt: 0,
      chain: [],
      silenceMs: 1000,
      token: created.token,
    };
  }

  /** Creates files of the user, and returns field values that refer to them. */
  async function ownFiles() {
    const path = `/own-${files++}`;
    await user.mkdir(path);
    await user.writeFile(`${path}/a`, content);
    const [directory, file] = [await user.stat(path), await user.stat(`${path}/a`)];
    const { inode, writeId } = (await leased()).blockFile;
    const known: [RegExp, unknown[]][] = [
      [/parent|directory/i, [directory.inode]],
      [/inode|root|puts/i, [directory.inode, file.inode, inode, inode]],
      [/writeId/, [writeId]],
      [/^[ug]id/, [uid]],
      [/name/i, ["a", "b", "c", "d", "user.a"]],
      [/path/i, [path, `${path}/a`]],
      [/worker|holder/i, [worker.id]],
      [/nano|version|mode|offset|replicas/i, [0, 1]],
    ];
    return (field: string) => known.find(([pattern]) => pattern.test(field))?.[1] ?? [];
  }

  for (const stage of ["before TLS", "after TLS", "after authentication"]) {
    it(`survives malformed frames ${stage}`, async () => {
      const { host, rpcPort, raftPort } = cluster.config.masters[0]!;
      const ports = [rpcPort, raftPort, worker.port];
      if (stage === "before TLS") ports.push(await natsPortOf(cluster.workers[0]!));
      const body = encodeBody(authenticate.request, { token: credentials.token()! });
      const login = encodeFrame({
        kind: "request",
        id: 1,
        method: authenticate.name,
        deadlineMs: 0,
        body,
      });
      const authenticates = stage === "after authentication";
      for (const port of ports) {
        const own =
          authenticates && port === raftPort ? cluster.credentials("master") : credentials;
        const role = port === worker.port ? "worker" : "master";
        for (const bytes of await cases(hostileStreams)) {
          const socket = connectTo(
            { host, port },
            stage === "before TLS" ? undefined : own,
            role,
            () => {},
          );
          if (authenticates && port !== raftPort) {
            socket.write(framed(login));
            await once(socket, "data");
          }
          await new Promise((resolve) =>
            socket.on("error", resolve).on("close", resolve).resume().end(bytes),
          );
        }
      }
      await assertHealthy();
    });
  }

  it("answers every method with extreme fields", async () => {
    const plausible = await ownFiles();
    const control = new RpcClient({ ...worker, credentials, serverRole: "worker", logger });
    for (const [client, api] of [
      [user.masters.leader, masterApi],
      [control, workerApi],
    ] as const) {
      for (const method of Object.values(api) as (
        | Method<object, unknown>
        | StreamMethod<object, unknown>
      )[]) {
        const calls = (await cases(extremeValues(method.request, plausible))).map(
          (generated, index) => {
            const request = index === 0 ? generated : { ...generated, caller: undefined };
            // Some methods wait for as long as the request says.
            const options = { deadlineMs: 500, signal: AbortSignal.timeout(500) };
            const answer =
              "item" in method
                ? client.stream(method, request, options).next()
                : client.call(method, request, options);
            return answer.catch(noteFailure([method.name, request]));
          },
        );
        await Promise.all(calls);
      }
    }
    control.close();
    await assertHealthy();
  });

  it("survives huge files, and refuses block files that no worker could hold", async () => {
    for (const size of [2 ** 40, 2 ** 48, 2 ** 52, 2 ** 52, 2 ** 53 - 1, 2 ** 53 - 1]) {
      await send({ kind: "truncate", inode: (await leased()).blockFile.inode, size });
      const { inode, writeId } = (await leased()).blockFile;
      const read = { inode, consistency: "linearizable", offset: 0, length: size } as const;
      const { status } = await user.masters.leader.call(masterApi.getStatus, read, limits);
      const blockIndex = Math.floor(size / cluster.config.worker.blockSizeBytes) - 1;
      const extents = [{ fileOffset: 0, length: 1, writeId, blockIndex, offset: 0 }];
      const result = await send({
        kind: "commit",
        inode,
        writeId,
        baseVersion: status.version,
        size,
        extents,
        holders: [worker.id],
        mtime: undefined,
        release: true,
      });
      assert.equal(result.ok, size === 2 ** 40, inspect(result));
      await user.masters.leader.call(masterApi.layout, read, limits).catch(noteFailure(read));
    }
    await admin.masters.leader.call(masterApi.unpersistedOn, { worker: worker.id }, limits);
    await assertHealthy();
  });

  it("finishes a data job on files whose sizes add up to more than 2^53", async () => {
    const directory = await user.mkdir("/sparse");
    for (const name of ["a", "b", "c"]) {
      const file = await user.writeFile(`/sparse/${name}`, content, { writeType: "MUST_CACHE" });
      assert((await send({ kind: "truncate", inode: file.inode, size: 2 ** 53 - 1 })).ok);
    }
    const job = { what: "free", pattern: undefined, bytesPerSecond: undefined } as const;
    const started = await send({ kind: "startDataJob", inode: directory.inode, job });
    assert(started.ok);
    await eventually("the job to end", async () => {
      const { treeOps } = await user.masters.leader.call(masterApi.treeOps, {}, limits);
      return treeOps.find(({ id }) => id === started.treeOp)?.state === "done";
    });
  });

  it("splits a huge layout into pages, whatever the request asks for", async () => {
    const { inode } = (await leased()).blockFile;
    const size = 2 ** 50;
    await send({ kind: "truncate", inode, size });
    for (const max of [undefined, size]) {
      const read = { inode, consistency: "linearizable", offset: 0, length: size, max } as const;
      const { layout } = await user.masters.leader.call(masterApi.layout, read, limits);
      assert.notEqual(layout.end, undefined);
    }
  });

  it("answers every command with extreme fields", async () => {
    const applied = new Set<string>();
    for (const kind of Object.keys(clientCommands)) {
      const plausible = await ownFiles();
      const commands = await cases(extremeValues(clientCommand, plausible, kind));
      while (commands.length > 0) {
        await Promise.all(
          commands.splice(0, batch).map(async (command) => {
            const result = await send(command).catch(noteFailure(command));
            if (result?.ok === true) applied.add(kind);
            else if (result?.code === "Internal") noteFailure(command)(result.detail);
          }),
        );
      }
    }
    await assertHealthy();
    assert(applied.size >= 10, `the generator reached only ${[...applied].join()}`);
  });

  /** Starts a block stream, and collects the worker's messages. */
  function openStream(request: Uint8Array) {
    const { clusterName } = cluster.config;
    const received: Header[] = [];
    const message = (body: Uint8Array) => {
      const answer = decodeMessage(body).header;
      if (answer.kind !== "alive") received.push(answer);
      if (answer.kind === "error" && answer.code === "Internal") findings.push(answer.message);
    };
    const { subject } = nats.openInbox(inboxRoot(clusterName), {
      message,
      noResponders() {},
      disconnected() {},
    });
    const send = (body: Uint8Array, action = "flow") =>
      nats.send(
        `${workerSubject(clusterName, worker.id)}.${action}.${streamOfInbox(subject)}`,
        body,
        subject,
      );
    send(request, "open");
    return {
      send,
      cancel: () => send(encodeMessage({ kind: "cancel" })),
      has: (kindOrCode: string) =>
        received.some((each) => (each.kind === "error" ? each.code : each.kind) === kindOrCode),
      answered: () => eventually("an answer", () => received.length > 0),
    };
  }

  async function validRead() {
    const path = `/read-${files++}`;
    await user.writeFile(path, content);
    return { ...(await firstReadOf(user, path)), ufs: undefined };
  }

  it("survives malformed and extreme block messages", async () => {
    for (const payload of await cases(hostilePayloads, 4 * runs)) {
      openStream(Buffer.concat([Buffer.of(payload.length >> 8, payload.length), payload])).send(
        payload,
      );
    }
    const read = await validRead();
    const extreme = (kind: string) => extremeValues(header, () => [], kind);
    const kinds = ["chunk", "grant", "release", "flush", "close", "error"];
    const flow = fc.array(fc.oneof(...kinds.map(extreme)), { maxLength: 3 });
    const fields = {
      read: ["blockIndex", "blockLength", "offset", "length", "credit", "ufs", "keep", "tokenOf"],
      open: ["resumeAt", "chain", "silenceMs"],
    };
    const extremeRange = extremeValues(blockRange, () => []);
    for (const [kind, names] of Object.entries(fields)) {
      const streams = [];
      for (const [values, range, changed, count, later] of await cases(
        fc.tuple(
          extreme(kind),
          extremeRange,
          fc.subarray(names, { maxLength: 2 }),
          fc.nat(2),
          flow,
        ),
        2 * runs,
      )) {
        const changesOf = (all: object) =>
          Object.fromEntries(Object.entries(all).filter(([name]) => changed.includes(name)));
        const ranges = Array.from({ length: count }, () => ({ ...read, ...changesOf(range) }));
        const valid =
          kind === "read"
            ? ({ kind, credit: 2 ** 20, ...requestOf(ranges) } as const)
            : await leased();
        streams.push({
          stream: openStream(encodeMessage({ ...valid, ...changesOf(values) })),
          later,
        });
      }
      for (const { stream, later } of streams) {
        if (kind === "open") await stream.answered();
        for (const message of later) stream.send(encodeMessage(message));
      }
      await assertHealthy();
      for (const { stream } of streams) stream.cancel();
    }
  });

  it("refuses a long chain, and a writer that ignores its credit", async () => {
    const open = await leased();
    const chained = openStream(
      encodeMessage({ ...open, chain: Array<WorkerId>(20_000).fill(worker.id) }),
    );
    await eventually("a refusal", () => chained.has("InvalidArgument"));
    const stream = openStream(encodeMessage(open));
    await stream.answered();
    const byte = Buffer.of(1);
    for (let offset = 0; offset < 10_000; offset++) {
      stream.send(encodeMessage({ kind: "chunk", offset, crc: crc32(byte), last: false }, byte));
      stream.send(encodeMessage({ kind: "flush", id: offset, sync: true, toDisk: true }));
    }
    await eventually("a refusal", () => stream.has("ProtocolError"));
    await assertHealthy();
  });

  it("serves other users while one holds all the write slots that it can get", async () => {
    const opens: OpenHeader[] = [];
    while (opens.length < 520)
      opens.push(...(await Promise.all(Array.from({ length: batch }, leased))));
    const writes = opens.map((open) => openStream(encodeMessage(open)));
    const countOpened = () => writes.filter((each) => each.has("opened")).length;
    await eventually("the writes to open", () => countOpened() >= maxWritesPerUser);
    await assertHealthy();
    assert.equal(countOpened(), maxWritesPerUser);
    for (const stream of writes) stream.cancel();
  });
});
