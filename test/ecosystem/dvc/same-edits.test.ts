/** One pandas and scikit-learn pipeline, and the same edits to it, under DVC and under Weir. */
import assert from "node:assert/strict";
import { cp, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { LocalCluster } from "../../support/local-cluster.ts";
import { GuideShell, runScript } from "../guide-shell.ts";

const results = "prepared.csv features/train.csv features/test.csv model.pkl metrics.json";
const all = ["prepare", "featurize", "train", "evaluate"];

describe("the same pipeline under DVC and Weir [needs: venv]", function () {
  this.timeout(600_000);
  let cluster: LocalCluster;
  let shell: GuideShell;
  let firstModel: string;
  let c = 1;

  before(async () => {
    const python = runScript("venv.sh", "dvc", join(import.meta.dirname, "requirements.txt"));
    const directory = await mkdtemp(join(tmpdir(), "weir-dvc-"));
    const overrides = { master: { workerTimeoutMs: 3000 } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, overrides });
    shell = new GuideShell("pipelines.md", cluster, {
      PATH: `${python}/bin:${process.env["PATH"] ?? ""}`,
      VIRTUAL_ENV: python,
      XDG_STATE_HOME: join(directory, "state"),
      STAGE_LOG: join(directory, "dvc.log"),
      OMP_NUM_THREADS: "1",
      PYTHONDONTWRITEBYTECODE: "1",
      DVC_NO_ANALYTICS: "1",
      DVC_SITE_CACHE_DIR: join(directory, "dvc-cache"),
      GIT_CONFIG_GLOBAL: "/dev/null",
    });
    // Both tools use one copy of the code, and of the raw data, which Weir mounts as a UFS.
    await cp(join(import.meta.dirname, "project"), shell.directory, { recursive: true });
    await shell.run(`
      git init -q && git config user.name test && git config user.email test@example.com
      dvc init -q && dvc config core.check_update false
      mkdir raw
      python -c 'from sklearn.datasets import load_breast_cancer as load
table = load(as_frame=True).frame
table[:400].to_csv("raw/a.csv", index=False)
table[400:].to_csv("later.csv", index=False)'
      weir fs mount /raw "file://$PWD/raw"
      weir fs mkdir /ml`);
  });

  after(async () => {
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  /** Runs a tool, and returns the stages that have started a process. */
  const stagesOf = async (tool: "dvc" | "weir") => {
    const log = join(dirname(shell.directory), `${tool}.log`);
    await writeFile(log, "");
    const weir = `weir repro --file pipeline.yaml --param train.c=${c} --param log=${log}`;
    await shell.run(tool === "dvc" ? "dvc repro" : weir);
    return (await readFile(log, "utf8")).split("\n").slice(0, -1);
  };
  const digests = (cat: string, files = results) =>
    shell.run(`for file in ${files}; do ${cat}$file | sha256sum; done`);

  /** Makes an edit, brings both pipelines up to date, and compares them. */
  const compare = async (edit: string, expected: readonly string[]) => {
    await shell.run(`${edit}\necho 'train: { c: ${c} }' > params.yaml`);
    const [dvc, weir] = await Promise.all([stagesOf("dvc"), stagesOf("weir")]);
    assert.ok(weir.length <= dvc.length, `Weir ran [${weir.join()}], DVC only [${dvc.join()}]`);
    assert.deepEqual(weir, expected);
    assert.equal(await digests("weir fs cat /ml/"), await digests("cat "));
  };

  it("runs every stage at first", async () => {
    await compare("", all);
    firstModel = await digests("cat ", "model.pkl");
    await shell.run("git add dvc.lock && git commit -qm first && git tag first");
    await shell.follow("Keep a result");
  });

  it("runs nothing after the data was written again with the same bytes", () =>
    compare("cp raw/a.csv copy && mv copy raw/a.csv", []));

  it("runs the last stages for a new parameter", async () => {
    c = 0.1;
    await compare("", ["train", "evaluate"]);
  });

  it("runs nothing when the parameter is changed back", async () => {
    c = 1;
    await compare("", []);
  });

  it("runs one stage for a comment in a module that it imports", () =>
    compare("echo '# A comment.' >> scaling.py", ["featurize"]));

  it("runs one stage for a duplicate row, which that stage drops", () =>
    compare('row=$(tail -n 1 raw/a.csv) && echo "$row" >> raw/a.csv', ["prepare"]));

  it("runs every stage for a new file of data", async () => {
    await compare("cp later.csv raw/b.csv", all);
    assert.notEqual(await digests("cat ", "model.pkl"), firstModel);
  });

  it("returns the first model, Weir after all workers were wiped", async () => {
    await shell.run("git checkout -q first -- dvc.lock && dvc checkout model.pkl");
    assert.equal(await digests("cat ", "model.pkl"), firstModel);
    await cluster.replaceWorkers();
    await shell.follow("Get it back");
    assert.equal(await digests("weir fs cat /ml/", "model.pkl"), firstModel);
  });
});
