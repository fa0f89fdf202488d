/**
 * Runs random operations of three users through Weir, and directly on twins of the mounted
 * directory. After each round and a sync:
 * 1. Nobody can do more with any data or directory on the host than in a twin.
 * 2. Everybody can do the same through Weir as on the host, and reads the same data.
 *
 * Write-back is asynchronous, so there is a twin for each order of the round's steps and its
 * outside change. Set WEIR_TEST_SEED and WEIR_TEST_RUNS to try other histories.
 */
import assert from "node:assert/strict";
import { chmod, chown, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import * as fc from "fast-check";
import { WeirClient } from "../../../../src/client/client.ts";
import type { FileHandle } from "../../../../src/client/file-system.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../../support/eventually.ts";
import { LocalCluster } from "../../../support/local-cluster.ts";
import { histories, type Round, type Step, team, users, withTokens } from "./steps.ts";
import {
  abilitiesInWeir,
  Host,
  type HostEntry,
  performInWeir,
  succeeds,
  tokensInWeir,
} from "./twins.ts";

const seed = Number(process.env["WEIR_TEST_SEED"] ?? 1);
const numRuns = Number(process.env["WEIR_TEST_RUNS"] ?? 20);

function grantsOf({ path, tokens, own }: HostEntry): string[] {
  return (path === "" ? ["the root"] : tokens).flatMap((token) =>
    own.map((ability) => `${token}: ${ability}`),
  );
}

describe("Permissions through Weir and in a direct twin [needs: root]", function () {
  this.timeout(120_000 + numRuns * 30_000);
  let directory: string;
  let cluster: LocalCluster;
  let admin: WeirClient;
  let host: Host;
  let acceptedSteps = 0;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-permissions-"));
    await chmod(directory, 0o755);
    host = new Host();
    const overrides = { client: { writeReplicas: 1 } };
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      overrides,
      startTimeoutMs: 100_000,
    });
    admin = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
  });
  after(async () => {
    host?.close();
    await admin?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  const writtenBack = () =>
    eventually("write-back", async () => (await admin.writeback.count()) === 0);

  /** Plays a round on the mount `root`, and returns it with only the steps that succeeded. */
  async function play(root: string, round: Round): Promise<Round> {
    const open: FileHandle[] = [];
    const writeType = round.manner === "cached" ? "MUST_CACHE" : "ASYNC_THROUGH";
    const change = () => host.perform(directory + root, withTokens(round.outside));
    const steps: Step[] = [];
    let outside: readonly Step[] | undefined;
    for (const step of withTokens(round.steps)) {
      if (steps.length === round.outsideAt) outside = await change();
      if (!(await succeeds(performInWeir(admin, step, { root, open, writeType })))) break;
      steps.push(step);
    }
    outside ??= await change();
    for (const file of open)
      await succeeds(round.manner === "killed" ? file.abandon() : file.close());
    // A conflict can rename a directory while the tree is being walked.
    await eventually("all to be queued", () => succeeds(admin.replicas.persist(root)));
    await writtenBack();
    await admin.sync(root, { recursive: true });
    await writtenBack();
    acceptedSteps += steps.length;
    return { ...round, steps, outside };
  }

  /** Runs scripts on a copy of the directory as it was before the round. */
  async function inTwin(...scripts: (readonly Step[])[]) {
    const twin = join(directory, "twin");
    await host.copy(join(directory, "before"), twin);
    const done: Step[] = [];
    for (const steps of scripts) done.push(...(await host.perform(twin, steps)));
    return { done, grants: (await host.survey(twin)).flatMap(grantsOf) };
  }

  async function compare(root: string, { steps, outside, manner }: Round): Promise<void> {
    const alone = await inTwin(steps);
    if (outside.length === 0) assert.deepEqual(steps, alone.done, "the kernel refuses a step");
    const allowed = outside.length === 0 ? [...alone.grants] : [];
    for (let at = 0; outside.length > 0 && at <= steps.length; at++) {
      allowed.push(...(await inTwin(steps.slice(0, at), outside, steps.slice(at))).grants);
    }
    // After a kill or a conflict, the name keeps what it would have had without the steps.
    if (manner === "killed" || outside.length > 0) allowed.push(...(await inTwin(outside)).grants);
    const isTakenAway = outside.some(({ kind }) =>
      ["unlink", "removeTree", "rename"].includes(kind),
    );
    for (const entry of await host.survey(directory + root)) {
      // The outside change does not reach a conflict copy, or an open file that it took away.
      const isRecreated =
        isTakenAway && steps.some(({ token }) => entry.tokens.includes(token.trim()));
      const isWeirs = isRecreated || /\.(conflict|partial)-/.test(entry.path);
      const gained = grantsOf(entry).filter(
        (grant) => !allowed.includes(grant) && !(isWeirs && alone.grants.includes(grant)),
      );
      assert.deepEqual(gained, [], `gained on the host at "${entry.path}": ${gained.join(", ")}`);
      const inWeir = await abilitiesInWeir(admin, root + entry.path);
      const onHost = entry.byPath.filter((ability) => !ability.endsWith("search"));
      assert.deepEqual(
        inWeir,
        onHost,
        `at "${entry.path}", in Weir: ${inWeir.join(", ")}; on the host: ${onHost.join(", ")}`,
      );
      if ((await admin.stat(root + entry.path)).kind !== "file") continue;
      assert.deepEqual(
        await tokensInWeir(admin, root + entry.path),
        onHost.filter((ability) => ability.endsWith("read")).map(() => entry.tokens),
        `users read other data at "${entry.path}" than on the host`,
      );
    }
  }

  it("refuses the read that finds a file private and rewritten", async () => {
    const ufs = await mkdtemp(join(directory, "ufs-"));
    await chmod(ufs, 0o755);
    await writeFile(join(ufs, "f"), "public");
    await chmod(join(ufs, "f"), 0o644);
    await admin.mounts.add("/rewritten", `file://${ufs}`);
    const { inode } = await admin.stat("/rewritten/f");
    const layoutOf = (changed?: string) =>
      admin.masters.call(
        masterApi.layout,
        { inode, offset: 0, length: 100, consistency: "linearizable", caller: users[0], changed },
        { deadlineMs: 60_000, idempotent: true },
      );
    const { layout } = await layoutOf();
    await chmod(join(ufs, "f"), 0o600);
    await writeFile(join(ufs, "f"), "a secret");
    await assert.rejects(layoutOf(layout.ufs!.fingerprint), { code: "PermissionDenied" });
  });

  it("lets nobody do more", async () => {
    const property = fc.property(histories, async ({ rootMode, setup, rounds }) => {
      const ufs = await mkdtemp(join(directory, "ufs-"));
      const root = `/${basename(ufs)}`;
      await chown(ufs, 0, team);
      await chmod(ufs, rootMode);
      await host.perform(ufs, withTokens(setup));
      await admin.mounts.add(root, `file://${ufs}`);
      await admin.sync(root, { recursive: true });
      for (const round of rounds) {
        await host.copy(ufs, join(directory, "before"));
        const played = await play(root, round);
        await compare(root, played).catch((cause: unknown) => {
          throw new Error(`${String(cause)}\nafter ${JSON.stringify(played)}`, { cause });
        });
      }
    });
    // Races make shrinking unreliable, and the error already names the one round at fault.
    await fc.assert(property, { seed, numRuns, endOnFailure: true, plugins: [fc.unbiased()] });
    assert.ok(acceptedSteps >= numRuns, `only ${acceptedSteps} steps were accepted`);
  });
});
