/** Tests who may join a cluster, and who must stop, at a given cluster version. */
import assert from "node:assert/strict";
import { systemClock } from "../../../src/lib/clock.ts";
import { type Build, formatVersion } from "../../../src/lib/codec/format-version.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { MachineHost } from "../../../src/master/runtime/machine-host.ts";
import { closeExpiredSessions } from "../../../src/master/sessions/expiry.ts";
import { clusterKey } from "../../../src/master/state/core/keys.ts";
import { cluster } from "../../../src/master/state/core/model.ts";
import { clusterOf, sessionOf } from "../../../src/master/state/core/queries.ts";
import { MemoryMetastore } from "../../support/fakes/memory-metastore.ts";
import { commandEntry } from "../support/log-entries.ts";
import { bootstrapCommand, Machine } from "./machine-fixture.ts";

/** A build whose range is given relative to the current format. */
function buildOf(oldest: number, newest: number, release = "1.2.3"): Build {
  return { oldestFormat: formatVersion + oldest, newestFormat: formatVersion + newest, release };
}

const open = (build: Build) =>
  ({ kind: "openSession", clientName: "test", timeoutMs: 1e6, build }) as const;
const register = (build: Build) =>
  ({ kind: "registerWorker", uuid: "w", host: "h", address: "h:1", tiers: [], build }) as const;
const raise = (version: number) => ({ kind: "raiseClusterVersion", version }) as const;

/** Stands in for a newer build that has finalized an upgrade. */
function setVersion({ state }: Machine, version: number): void {
  state.write(cluster, clusterKey, { ...clusterOf(state)!, version });
}

const hostOf = (metastore: MemoryMetastore) =>
  new MachineHost({ metastore, onApplied: () => undefined, onInstalled: () => undefined });

describe("the cluster version", () => {
  it("admits a worker only if its range has that version", () => {
    const machine = Machine.make();
    for (const build of [buildOf(-1, 0), buildOf(0, 1)]) machine.done(register(build));
    const tooOld = machine.refused("ConfigInvalid", register(buildOf(-2, -1)));
    assert.match(tooOld, /worker runs release 1\.2\.3.*install a newer release/);
    assert.match(machine.refused("ConfigInvalid", register(buildOf(1, 2))), /upgrade the cluster/);
  });

  it("admits a client that is one format behind, but not two", () => {
    const machine = Machine.make();
    machine.done(open(buildOf(-2, -1)));
    machine.refused("NotSupported", open(buildOf(-3, -2)));
    machine.refused("NotSupported", open(buildOf(1, 2)));
    machine.refused("InvalidArgument", open(buildOf(0, 0, "\u001b[2J")));
  });

  it("remembers a client's build through its requests, until another process resumes", () => {
    const machine = Machine.make();
    const session = machine.done(open(buildOf(-1, -1))).session!;
    machine.create("/file", {}, session);
    assert.deepEqual(sessionOf(machine.state, session)!.build, buildOf(-1, -1));
    const resume = (build: Build) => ({ kind: "resumeSession", keptDrafts: [], build }) as const;
    machine.refused("NotSupported", resume(buildOf(1, 1)), session);
    machine.done(resume(buildOf(0, 1)), session);
    assert.deepEqual(sessionOf(machine.state, session)!.build, buildOf(0, 1));
  });

  it("does not fall, is not raised by a client, and waits for a live worker", () => {
    const machine = Machine.make();
    machine.done(raise(formatVersion));
    machine.refused("InvalidArgument", raise(formatVersion - 1));
    machine.refused("NotPermitted", raise(formatVersion), machine.openSession());
    machine.done(register(buildOf(0, 0)));
    assert.match(
      machine.refused("Busy", raise(formatVersion + 1)),
      /worker 1 runs release 1\.2\.3/,
    );
  });

  it("ends only the sessions that a forced upgrade has left too old", async () => {
    const machine = Machine.make();
    const sessions = [-1, 0].map((newest) => machine.done(open(buildOf(-2, newest))).session!);
    setVersion(machine, formatVersion + 1);
    await closeExpiredSessions({
      reader: machine.state,
      leadership: { clusterTimeMs: () => machine.clusterTimeMs },
      propose: async (commands) => commands.map((command) => machine.run(command)),
      leaderTerm: { term: 1, signal: new AbortController().signal, sinceMs: 0 },
      clock: systemClock,
      logger: silentLogger,
    });
    const areOpen = sessions.map((id) => sessionOf(machine.state, id) !== undefined);
    assert.deepEqual(areOpen, [false, true]);
  });
});

describe("a master that does not support the cluster version", () => {
  const refusal = {
    code: "NotSupported",
    message: new RegExp(`the cluster is at version ${formatVersion + 1}. Hint: install [^.]*$`),
  };

  it("stops before the entry that raises it", async () => {
    const host = hostOf(new MemoryMetastore());
    await host.apply([commandEntry(1, bootstrapCommand)]);
    await assert.rejects(host.apply([commandEntry(2, raise(formatVersion + 1))]), refusal);
    assert.deepEqual([host.appliedIndex, host.clusterVersion], [1, formatVersion]);
  });

  it("does not start on such a state, nor continue after such a snapshot", async () => {
    const machine = Machine.make();
    setVersion(machine, formatVersion + 1);
    assert.throws(() => hostOf(machine.state), refusal);
    const snapshot = await machine.state.snapshot();
    await assert.rejects(
      hostOf(new MemoryMetastore()).install(snapshot, snapshot.chunks()),
      refusal,
    );
  });
});
