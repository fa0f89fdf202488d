import assert from "node:assert/strict";
import { type LeaseBug, simulateLeases } from "./simulation.ts";

const firstSeed = Number(process.env["LEASE_SEED"] ?? 1);
const runs = Number(process.env["LEASE_RUNS"] ?? 6);
/** Each planted bug must be detected within this many seeds. */
const seedsPerBug = 30;

const bugs: Record<string, LeaseBug> = {
  "clock drift beyond the bound": { rateRatio: 2 },
  "a skipped recall": {
    client: ({ holder }) => {
      const onChange = holder.onChange.bind(holder);
      holder.onChange = (change) => onChange({ ...change, leaseRecalls: [] });
    },
  },
  "the use of an expired lease": {
    client: ({ holder: { table } }) => {
      const onConfirmed = table.onConfirmed.bind(table);
      table.onConfirmed = (atMs) => onConfirmed(atMs + 2000);
    },
  },
  "a renewal across a gap in the feed": {
    client: ({ holder }) => (holder.table.onGap = () => undefined),
  },
  "a release before the kernel's cache has expired": {
    client: ({ holder: { table } }) =>
      (table.promise = (id, ms) => Math.min(ms, table.freshMs(id))),
  },
  "a listing that outlives its lease": {
    client: ({ holder }) => (holder.listings.drop = () => undefined),
  },
};

describe("simulation of directory leases", function () {
  this.timeout(120_000 + runs * 10_000);

  it("never answers from a lease after a conflicting change has committed", async () => {
    const totals = { answers: 0, recalled: 0, revoked: 0, failovers: 0 };
    for (let seed = firstSeed; seed < firstSeed + runs; seed++) {
      const counts = await simulateLeases(seed).catch((cause: unknown) => {
        const again = `LEASE_SEED=${seed} npx mocha test/sim/leases/leases.sim.test.ts`;
        throw new Error(`${String(cause)}; again: ${again}`, { cause });
      });
      for (const key of Object.keys(totals) as (keyof typeof totals)[]) totals[key] += counts[key];
    }
    assert(Math.min(...Object.values(totals)) >= runs, `too quiet: ${JSON.stringify(totals)}`);
  });

  it("never trusts a user's lease after a change of permissions above many leases", async () => {
    let chmods = 0;
    for (let seed = firstSeed; seed < firstSeed + runs / 2; seed++) {
      const counts = await simulateLeases(seed, {}, "users").catch((cause: unknown) => {
        throw new Error(`${String(cause)}; again with LEASE_SEED=${seed}`, { cause });
      });
      chmods += counts.chmods;
    }
    assert(chmods >= runs / 3, `too quiet: ${chmods} changes`);
  });

  it("never answers from a wide lease after a conflicting change has committed", async () => {
    let answers = 0;
    for (let seed = firstSeed; seed < firstSeed + runs / 3; seed++) {
      const counts = await simulateLeases(seed, {}, "wide").catch((cause: unknown) => {
        throw new Error(`${String(cause)}; again with LEASE_SEED=${seed}`, { cause });
      });
      answers += counts.wideAnswers;
    }
    assert(answers >= 100 * runs, `too quiet: ${answers} answers`);
  });

  it("finds a name that outlives the own change of a wide lease's holder", async () => {
    const bug: LeaseBug = { client: ({ holder }) => (holder.listings.lookups.drop = () => {}) };
    await assert.rejects(async () => {
      for (let seed = 1; seed <= seedsPerBug; seed++) await simulateLeases(seed, bug, "wide");
    }, /stale (name|attributes)/);
  });

  it("repeats a run exactly from its seed", async () => {
    assert.deepEqual(await simulateLeases(1), await simulateLeases(1));
  });

  for (const [name, bug] of Object.entries(bugs)) {
    it(`finds ${name}`, async () => {
      await assert.rejects(async () => {
        for (let seed = 1; seed <= seedsPerBug; seed++) await simulateLeases(seed, bug);
      }, /trusted after it ended|outlives the lease|stale (name|attributes)/);
    });
  }
});
