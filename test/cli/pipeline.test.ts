import assert from "node:assert/strict";
import { recordAll } from "../../src/cli/commands/lineage/pipeline.ts";
import { parsePipeline, type PipelineJob } from "../../src/cli/pipeline.ts";
import { WeirError } from "../../src/lib/errors.ts";
import type { InodeId, LineageId } from "../../src/lib/ids.ts";
import type { LineageInfo } from "../../src/rpc/protocol/namespace.ts";

const parse = (text: string) => parsePipeline(text, "p.yaml");
const refusal = (text: string): string => {
  try {
    parse(text);
  } catch (error) {
    assert(error instanceof WeirError && error.code === "InvalidArgument", String(error));
    return error.message;
  }
  return assert.fail("it was accepted");
};

describe("a pipeline file", () => {
  it("is parsed into jobs in dependency order", () => {
    const jobs = parse(`
defaults: { timeout: 2min, env: { LC_ALL: C, N: 1 }, labels: { of: logs } }
jobs:
  merge:
    in: [/parts/0, /parts/1]
    out: /merged
    run: [sort, -m, "{in}"]
    stdout: true
    timeout: 1h
  split:
    in: /logs
    out: [/parts/0, /parts/1]
    run: split -n l/2 "$WEIR_IN_0"
    env: { N: 2 }
    directory: parts
    deterministic: false
    attempts: 5
    cpus: 1.5
    memory: 2GiB
`);
    assert.deepEqual(
      jobs.map(({ name, inputs, outputs }) => [name, inputs, outputs]),
      [
        ["split", ["/logs"], ["/parts/0", "/parts/1"]],
        ["merge", ["/parts/0", "/parts/1"], ["/merged"]],
      ],
    );
    assert.deepEqual(jobs[0]!.job, {
      ...{ argv: ['split -n l/2 "$WEIR_IN_0"'], shell: true, directory: "parts" },
      ...{ environment: { LC_ALL: "C", N: "2" }, timeoutMs: 120_000, captureStdout: false },
      ...{ deterministic: false, attempts: 5, cpuMillis: 1500, memoryBytes: 2 ** 31 },
      labels: { job: "split", of: "logs" },
    });
    const { argv, shell, timeoutMs, captureStdout } = jobs[1]!.job;
    assert.deepEqual(
      [argv, shell, timeoutMs, captureStdout],
      [["sort", "-m", "{in}"], undefined, 3_600_000, true],
    );
  });

  it("is rejected with the line and the expected value of each error", () => {
    const said = refusal(`jobs:
  a:
    out: relative
    run: "true"
  b:
    out: /b
    rum: "true"
    timeout: 90
`);
    assert.match(said, /^Cannot use "p.yaml":\n/);
    assert.match(said, /line 3: "a.out.0" is "relative": expected an absolute path/);
    assert.match(said, /line 5: "b.run" is missing: expected a shell command/);
    assert.match(said, /line 7: "rum" is not a key of "b"/);
    assert.match(said, /line 8: "b.timeout" is 90: expected a duration such as 90s/);
    assert.match(refusal("jobs:\n  a: [\n"), /line \d: /);
    assert.match(refusal("jobs: {}"), /line 1: .*expected at least one named job/);
  });

  it("is rejected if it cannot run as a whole", () => {
    const job = (name: string, from: string, to: string, run = '"true"') =>
      `  ${name}: { in: ${from}, out: ${to}, run: ${run} }\n`;
    assert.match(
      refusal(`jobs:\n${job("a", "/x", "/y")}${job("b", "/x", "/y")}`),
      /line 3: "b" and "a" both produce "\/y"/,
    );
    assert.match(
      refusal(`jobs:\n${job("first", "/x", "/w")}${job("a", "/z", "/y")}${job("b", "/y", "/z")}`),
      /line 3: the jobs "a", "b" are blocked by a dependency cycle/,
    );
    assert.match(
      refusal(`jobs:\n${job("a", "/x", "/y", '"cat {in} > {out}"')}`),
      /line 2: "a": the shell command contains "\{in\}", expected "\$WEIR_IN_0"/,
    );
    const own = '"out=$WEIR_OUT_0; cat /x > ${out}"';
    assert.equal(parse(`jobs:\n${job("a", "/x", "/y", own)}`).length, 1);
  });
});

describe("the jobs of a pipeline", () => {
  const jobs = parse(`
jobs:
  first: { in: /x, out: /a, run: "true" }
  second: { in: /a, out: /b, run: "true" }
`);
  const lostAnswer = new WeirError("DeadlineExceeded", "No answer came", { outcome: "unknown" });

  /** Fakes masters that either reject the second job or lose the response to it. */
  function masters(
    recording: () => void = () => undefined,
    deleting: () => void = () => undefined,
  ) {
    const recorded = new Map<LineageId, LineageInfo>();
    const lineages = {
      record: async ({ inputs, outputs, job }: Omit<PipelineJob, "name">) => {
        const id = (recorded.size + 1) as LineageId;
        const file = (path: string) => ({ path, inode: 1 as InodeId, version: 1 });
        const made = outputs.map((path) => ({ ...file(path), size: undefined, hash: undefined }));
        const owner = { uid: 0, gid: 0, groups: [], isAdmin: true };
        const plain = { id, job, owner, state: "recorded", attempts: [], failures: 0 } as const;
        if (id === 2) recording();
        recorded.set(id, { ...plain, inputs: inputs.map(file), outputs: made });
        if (id === 2) throw lostAnswer;
        return id;
      },
      get: async (id: LineageId) => recorded.get(id)!,
      delete: async (id: LineageId) => {
        deleting();
        recorded.delete(id);
        return [];
      },
    };
    const stat = async (path: string) => {
      const maker = [...recorded.values()].find(({ outputs }) => outputs[0]?.path === path);
      return { lineageId: maker?.id };
    };
    return { recorded, client: { stat, lineages } };
  }

  it("are all recorded even if a response is lost", async () => {
    const { client, recorded } = masters();
    const applied = await recordAll(client, jobs);
    assert.deepEqual([applied.map(({ id }) => id), recorded.size], [[1, 2], 2]);
  });

  it("are rolled back if one cannot be recorded, and any that remain are reported", async () => {
    const refuse = () => {
      throw new WeirError("QuotaExceeded", "No more of them");
    };
    const one = masters(refuse);
    await assert.rejects(recordAll(one.client, jobs), /^WeirError: Cannot record "second": [^;]+$/);
    assert.equal(one.recorded.size, 0);
    await assert.rejects(
      recordAll(masters(refuse, refuse).client, jobs),
      /could not roll back: "first"$/,
    );
  });
});
