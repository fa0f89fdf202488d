import assert from "node:assert/strict";
import { recordAll } from "../../../src/cli/commands/lineage/pipeline.ts";
import { parsePipeline, type PipelineJob } from "../../../src/cli/pipeline-file/pipeline.ts";
import type { Lineages } from "../../../src/client/lineage/lineages.ts";
import { Jobs } from "../../../src/client/lineage/incremental-runs/jobs.ts";
import type { Paths } from "../../../src/client/paths.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId, LineageId } from "../../../src/lib/ids.ts";
import type { LineageInfo } from "../../../src/rpc/protocol/lineage/jobs.ts";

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
  it("records the parameters that a job uses, but texts in env only if they are listed", () => {
    const file = (listed: string) => `
params: { lr: 0.1, seed: 7, optimizer: adam, token: hunter2, rows: all, unused: 1 }
defaults: { env: { SEED: "\${params.seed}" } }
jobs:
  train:
    out: /model
    env: { LR: "\${params.lr}", O: "\${params.optimizer}", TOKEN: "\${params.token}" }
    params: ${listed}
    run: train \${params.rows}
`;
    const [train] = parse(file("optimizer"));
    assert.deepEqual(train!.job.params, { rows: "all", seed: "7", lr: "0.1", optimizer: "adam" });
    assert.throws(() => parse(file("[optimiser]")), /line 8: .*"optimiser" is not a parameter/);
  });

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
    gpus: 2
    partition: long
    image: ml/torch:3
`);
    assert.deepEqual(
      jobs.map(({ name, inputs, outputs }) => [name, inputs, outputs]),
      [
        ["split", ["/logs"], ["/parts/0", "/parts/1"]],
        ["merge", ["/parts/0", "/parts/1"], ["/merged"]],
      ],
    );
    assert.deepEqual(jobs[0]!.job, {
      argv: ['split -n l/2 "$WEIR_IN_0"'],
      shell: true,
      directory: "parts",
      environment: { LC_ALL: "C", N: "2" },
      timeoutMs: 120_000,
      captureStdout: false,
      deterministic: false,
      attempts: 5,
      cpuMillis: 1500,
      memoryBytes: 2 ** 31,
      gpus: 2,
      partition: "long",
      image: "ml/torch:3",
      checkpoint: undefined,
      metrics: undefined,
      params: undefined,
      keepRuns: undefined,
      keepMs: undefined,
      labels: { job: "split", of: "logs" },
    });
    const { argv, shell, timeoutMs, captureStdout } = jobs[1]!.job;
    assert.deepEqual(
      [argv, shell, timeoutMs, captureStdout],
      [["sort", "-m", "{in}"], undefined, 3_600_000, true],
    );
  });

  it("substitutes parameters and repeats a job for each item", () => {
    const text = `
name: v\${params.version}
params: { version: 3.10, days: [01, 02], cpus: 1.0 }
defaults: { cpus: "\${params.cpus}" }
jobs:
  all: { in: "/days/*/part", out: /all, run: [echo, "\${params.days}", "\${HOME}"] }
  day: { foreach: "\${params.days}", out: "/days/\${item}/", run: "true" }
  fit: { foreach: { small: { n: 1 } }, out: "/\${key}", run: "seq \${item.n}" }
`;
    assert.deepEqual(
      parse(text).map(({ name, outputs, job }) =>
        [name, ...outputs, ...job.argv, job.cpuMillis].join(" "),
      ),
      [
        "v3.10.day@01 /days/01/ true 1000",
        "v3.10.day@02 /days/02/ true 1000",
        "v3.10.fit@small /small seq 1 1000",
        "v3.10.all /all echo 01 02 ${HOME} 1000",
      ],
    );
    const names = (overrides: Record<string, string>) =>
      parsePipeline(text, "p", overrides).map(({ name }) => name);
    assert.deepEqual(names({ version: "4", days: "x,y" }), [
      "v4.day@x",
      "v4.day@y",
      "v4.fit@small",
      "v4.all",
    ]);
    assert.throws(() => names({ dais: "x" }), /line 3: "dais" is not a parameter/);
    assert.deepEqual(names({ days: "[x, y]" }), names({ days: "x,y" }));
    assert.throws(() => names({ days: "x,x" }), /line 7: .*two jobs have this name/);
    assert.match(refusal(text.replace("item.n", "item.m")), /line 8: \$\{item.m\} has no value/);
    assert.match(refusal(text.replace("out: /all", "out: /days/01/x")), /both produce/);
  });

  it("passes values to programs as they are typed", () => {
    const numbers = ["1.10", "007", "1e3", "0x10", "+1", "-0", ".inf", "12345678901234567890"];
    for (const value of [...numbers, "True", "FALSE", "no", "2026-01-02", "null", "~", "1:30"]) {
      for (const version of ["", "%YAML 1.1\n---\n"]) {
        const [{ name, job }] = parse(`${version}params: { p: ${value} }
jobs:
  a:
    foreach: { ${value} : ${value} }
    out: /a
    env: { A: ${value}, B: "x\${params.p}" }
    run: [echo, ${value}, "\${params.p}", "\${item}"]`) as [PipelineJob];
        assert.deepEqual(
          [name, job.argv, job.environment],
          [`a@${value}`, ["echo", value, value, value], { A: value, B: `x${value}` }],
        );
      }
    }
  });

  it("reads its own settings in any of YAML's spellings, and refuses the ambiguous ones", () => {
    const file = (line: string) => `params: { on: TRUE, sizes: [1] }
defaults: &shared { gpus: 02 }
jobs:
  a:
    out: /\${key}
    foreach: { 3.1: x, 3.10: y }
    ${line}
    run: [x, "\${params.sizes}"]`;
    const jobWith = (line: string, overrides = {}) =>
      parsePipeline(file(line), "p", overrides)[1]!.job;
    assert.equal(jobWith("stdout: ${params.on}").captureStdout, true);
    assert.equal(jobWith("deterministic: False").deterministic, false);
    assert.equal(jobWith("<<: *shared").gpus, 2);
    assert.deepEqual(jobWith("", { sizes: '["a,b", 007]' }).argv, ["x", "a,b", "007"]);
    assert.throws(() => jobWith("", { sizes: "[*.csv]" }), /invalid list/);
    const lines = ["keepRuns:", "gpus: true", "stdout: no", "image: null", "in: *.csv"];
    for (const line of [...lines, "env: { A: ! grep x }"])
      assert.match(refusal(file(line)), /line 7: /, line);
    assert.match(refusal(""), /"jobs" is missing: expected at least one named job/);
  });

  it("overrides nested parameters, but not their aliases", () => {
    const text = `params: { train: &t { trees: 20, sizes: [1] }, test: *t }
jobs: { a: { out: /a, run: [x, "\${params.train.trees}", "\${params.train.sizes}", "\${params.test.trees}"] } }`;
    const jobWith = (overrides: Record<string, string>) =>
      parsePipeline(text, "p", overrides)[0]!.job;
    const { argv, timeoutMs } = jobWith({ "train.trees": "5", "train.sizes": "2,3" });
    assert.deepEqual([argv, timeoutMs], [["x", "5", "2", "3", "20"], undefined]);
    assert.throws(() => jobWith({ "train.tres": "5" }), /"train.tres" is not a parameter/);
    assert.throws(() => jobWith({ train: "5" }), /"train" is a map/);
  });

  it("orders jobs by the directories and globs that they read", () => {
    const waits = (input: string, output: string) =>
      parse(`jobs: { a: { in: "${input}", out: /a, run: x }, b: { out: "${output}", run: x } }`)[0]!
        .name === "b";
    for (const input of ["/", "/d", "/d/e/f", "/d/e/*.csv", "/d/*", "/d/**/x", "/*/e/x"])
      assert(waits(input, "/d/e/"), input);
    for (const input of ["/d/ee", "/d/*.csv", "/d/[ab].csv", "/d/x*/y", "/d/["])
      assert(!waits(input, "/d/e/"), input);
    assert(waits("/d/*.csv", "/d/x.csv"));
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
      record: async ({ name, inputs, outputs, job }: PipelineJob) => {
        const id = (recorded.size + 1) as LineageId;
        const file = (path: string) => ({ path, inode: 1 as InodeId, version: 1 });
        const made = outputs.map((path) => ({ ...file(path), size: undefined, hash: undefined }));
        const owner = { uid: 0, gid: 0, groups: [], isAdmin: true };
        const plain = {
          id,
          name,
          job,
          owner,
          state: "recorded",
          attempts: [],
          failures: 0,
        } as const;
        if (id === 2) recording();
        recorded.set(id, { ...plain, inputs: inputs.map(file), outputs: made });
        if (id === 2) throw lostAnswer;
        return id;
      },
      existingOutputs: async () => [],
      get: async (id: LineageId) => recorded.get(id)!,
      delete: async (id: LineageId) => {
        deleting();
        recorded.delete(id);
        return [];
      },
    };
    const read = async (_: unknown, request: { name: string }) => ({
      lineage: [...recorded.values()].find(({ name }) => name === request.name)?.id,
    });
    const paths = { read, masters: { call: async () => ({}) } };
    const jobs = new Jobs(paths as unknown as Paths, lineages as unknown as Lineages);
    return { recorded, client: { jobs, lineages } };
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
