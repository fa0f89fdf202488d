/** examples/slurm on a real Slurm with two nodes, submitted by ordinary users. */
import assert from "node:assert/strict";
import { resolve } from "node:path";
import { eventually } from "../../support/eventually.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { Hosts } from "../../support/servers/hosts.ts";
import { startSlurmOn } from "../../support/servers/slurm-cluster.ts";
import { runScript } from "../guide-shell.ts";

const nodes = ["node1", "node2"];
const [ann, bob] = [15_001, 15_002];
const timeoutMs = 600_000;
const tags = "[needs: slurm] [needs: dask] [needs: netns] [needs: fuse] [needs: programs]";

/** Writes one file that can be persisted, and seven into the directory that `blocked` protects. */
const blockedWrites = `
echo saved >$WEIR_MOUNT/saved
for i in 1 2 3 4 5 6 7; do echo $i >$WEIR_MOUNT/out/$i; done
`;

describe(`A cluster for the length of a Slurm job ${tags}`, function () {
  this.timeout(timeoutMs);
  let hosts: Hosts;
  let environment: Record<string, string>;
  let jobCount = 0;

  before(async () => {
    runScript("build.sh", "programs");
    hosts = new Hosts(nodes);
    await hosts.start();
    environment = await startSlurmOn(hosts, nodes, [ann, bob]);
    await hosts.run("node1", `cp -r ${resolve("examples/slurm")} example; mkdir -m 1777 jobs`);
  });

  after(() => hosts.close());

  /** Submits a job from a new directory that has the example's files. */
  async function submit(script: string, uid = ann) {
    const directory = `jobs/${++jobCount}`;
    const run = (commands: string, host = "node1") =>
      hosts.run(host, `cd ${directory}\n${commands}`, { uid, environment });
    await hosts.run("node1", `cp -rT example ${directory}`, { uid });
    const id = /batch job (\d+)/.exec(await run(script))![1]!;
    const log = () => hosts.read(`${directory}/slurm-${id}.out`);
    const waitFor = <T>(what: string, check: () => Promise<T> | T) =>
      eventually(what, check, timeoutMs - 60_000).catch((cause: unknown) => {
        throw new Error(log(), { cause });
      });
    const hasEnded = async () => (await run(`squeue --noheader --jobs ${id}`)) === "";
    return {
      id,
      run,
      log,
      async printed(text: string) {
        await waitFor(text, async () => log().includes(text) || (await hasEnded()));
        assert.ok(log().includes(text), log());
      },
      /** Returns the state and the exit status, such as "FAILED 3". */
      async ended() {
        await waitFor("the end of the job", hasEnded);
        const text = await run(`scontrol show job ${id}`);
        return /JobState=(\w+).*? ExitCode=(\d+)/s.exec(text)!.slice(1).join(" ");
      },
    };
  }

  function submitShell(script: string, flags = "") {
    const wrapped = `exec weir slurm run --root data ${flags} -- bash -eu program`;
    return submit(`cat >program <<'END'\n${script}\nEND\nsbatch --nodes=2 --wrap '${wrapped}'`);
  }

  /** Submits a job whose UFS refuses writes to /out, until `unblock` is called. */
  async function blocked(submitNext: () => ReturnType<typeof submit>) {
    const out = `jobs/${jobCount + 1}/data/out`;
    await hosts.run("node1", `mkdir -p ${out}`, { uid: ann });
    for (const node of nodes) await hosts.run(node, `mount --bind -o ro ${out} ${out}`);
    const unblock = () => Promise.all(nodes.map((node) => hosts.run(node, `umount -l ${out}`)));
    return { ...(await submitNext()), unblock };
  }

  async function assertNothingLeft(): Promise<void> {
    const script = `
      find /run/tmp /dev/shm -maxdepth 1 -name 'weir-*'
      grep " /run/tmp/" /proc/mounts || true
      pgrep -a -u ${ann},${bob} || true`;
    for (const node of nodes) assert.equal(await hosts.run(node, script), "");
  }

  it("runs the example for two users at once, and persists its output", async () => {
    const [command] = codeBlocks("guides/slurm.md", "Run the example", "sh");
    const jobs = [await submit(command!, ann), await submit(command!, bob)];
    for (const job of jobs) {
      assert.equal(await job.ended(), "COMPLETED 0", job.log());
      assert.match(job.log(), /^Counted 960000 words on node1, node2$/m);
      assert.match(job.log(), /^weir: Everything is persisted$/m);
      const counts = "be 320000\nnot 160000\nor 160000\nto 320000\n";
      assert.equal(await job.run("cat data/counts.txt"), counts);
      assert.equal(await job.run("cat data/texts/* | wc -w"), "960000\n");
      assert.equal(await job.run("find . ! -uid $(id -u) -o -name '.dask-*'"), "");
    }
    await assertNothingLeft();
  });

  it("hides its secrets from other users, and persists the output of a failed command", async () => {
    const job = await submitShell(`
      srun sh -c 'hostname | weir fs put - /$(hostname)'
      echo running; until [ -e go ]; do sleep 0.2; done
      exec 3>$WEIR_MOUNT/open; echo last >&3; exit 3`);
    await job.printed("running");
    const secrets = await job.run(
      "jq -r '.access | .token, .s3SecretAccessKey' $TMPDIR/weir-*/weir.yaml",
    );
    for (const node of nodes) {
      const spy = "ps -eww -o args; grep -rah '' jobs /run/tmp /dev/shm /proc/*/environ || true";
      const seen = await hosts.run(node, spy, { uid: bob });
      assert.match(seen, /slurm node/);
      for (const secret of [...secrets.trim().split("\n"), "PRIVATE KEY", "weir1."]) {
        assert.ok(!seen.includes(secret), secret);
      }
    }
    await job.run("touch go");
    assert.equal(await job.ended(), "FAILED 3", job.log());
    assert.equal(await job.run("cat data/{node1,node2,open}"), "node1\nnode2\nlast\n");
    await assertNothingLeft();
  });

  it("gives objects without an owner to the job's user", async () => {
    const job = await submitShell(`
      python3 -m http.server 8123 & trap "kill $!" EXIT
      for _ in $(seq 30); do weir fs mount --read-only /web http://$(hostname):8123 && break; sleep 1; done
      echo owner $(stat -c %u $WEIR_MOUNT/web/program)`);
    assert.equal(await job.ended(), "COMPLETED 0", job.log());
    assert.match(job.log(), new RegExp(`^owner ${ann}$`, "m"));
  });

  it("keeps serving through Slurm's signals, so that a cancelled job can save its state", async () => {
    const job = await submitShell(`
      cat >task <<'TASK'
      trap 'echo warned >$WEIR_MOUNT/$(hostname); echo warned on $(hostname)' USR1
      trap 'sleep 2; echo saved >>$WEIR_MOUNT/$(hostname); exit' TERM
      echo running on $(hostname)
      while :; do sleep 1; done\nTASK
      trap : TERM; srun bash task`);
    for (const node of nodes) await job.printed(`running on ${node}`);
    await job.run(`scancel --signal=USR1 ${job.id}; scancel --batch --signal=USR1 ${job.id}`);
    for (const node of nodes) {
      await job.printed(`warned on ${node}`);
      assert.equal(await hosts.run(node, "ss -Hltn sport = 9229"), "", "Node's debugger");
    }
    await job.run(`scancel ${job.id}`);
    assert.match(await job.ended(), /^CANCELLED/);
    assert.match(job.log(), /^weir: Everything is persisted$/m);
    assert.equal(await job.run("cat data/node?"), "warned\nsaved\n".repeat(2), job.log());
    await assertNothingLeft();
  });

  it("explains a node that cannot mount, and works without mounts", async () => {
    await hosts.run("node2", "chmod 600 /dev/fuse");
    try {
      const failed = await submitShell("touch ran");
      assert.match(await failed.ended(), /^FAILED/);
      assert.match(failed.log(), /^node2: Cannot .*--no-fuse/ms);
      await failed.run("[ ! -e ran ]");
      await assertNothingLeft();
      const job = await submitShell("echo word | weir fs put - /word", "--no-fuse");
      assert.equal(await job.ended(), "COMPLETED 0", job.log());
      assert.equal(await job.run("cat data/word"), "word\n");
    } finally {
      await hosts.run("node2", "chmod 666 /dev/fuse");
    }
  });

  it("names what is left, and leaves no mount, if a cancelled job cannot persist", async () => {
    const job = await blocked(() => submitShell(blockedWrites));
    await job.printed("Still persisting");
    await job.run(`scancel ${job.id}`);
    assert.match(await job.ended(), /^CANCELLED/);
    assert.match(job.log(), /Time has run out.* persist \/out\/7.*NOT persisted/s);
    for (const node of nodes) await hosts.run(node, "rm -r /run/tmp/weir-* /dev/shm/weir-*");
    await assertNothingLeft();
  });

  it("persists data that the UFS accepts only after the user has fixed it", async () => {
    const job = await blocked(() => submitShell(blockedWrites));
    await job.printed("Still persisting");
    await job.unblock();
    assert.equal(await job.ended(), "COMPLETED 0", job.log());
    assert.equal(await job.run("cat data/out/* | wc -l"), "7\n");
  });

  it("names everything that was not persisted when time runs out, and keeps it", async () => {
    const job = await blocked(() =>
      submit(`
      cat >program <<'END'\n${blockedWrites}sleep 600\nEND
      echo 'import os; os.system("bash program")' >slow.py
      sbatch --time=3 dask.sbatch slow.py`),
    );
    const inTime = await submit(`
      echo 'import os; os.system("echo saved >$WEIR_MOUNT/saved; sleep 600")' >slow.py
      sbatch --time=3 dask.sbatch slow.py`);
    assert.equal(await inTime.ended(), "FAILED 124", inTime.log());
    assert.equal(await inTime.run("cat data/saved"), "saved\n");

    assert.equal(await job.ended(), "FAILED 74", job.log());
    assert.match(job.log(), /^weir: Ended the command, because only .* is left$/m);
    const report = job.log().split("weir: Time has run out\n")[1]!;
    const listed = [...report.matchAll(/^weir: +persist (.*)$/gm)].map(([, path]) => path);
    assert.deepEqual(
      listed.sort(),
      [1, 2, 3, 4, 5, 6, 7].map((i) => `/out/${i}`),
      job.log(),
    );
    assert.equal(await job.run("cat data/saved; ls data/out"), "saved\n");
    await job.unblock();

    const directory = /It stays in (\S+)/.exec(report)![1]!;
    const [rescue] = codeBlocks("guides/slurm.md", "Data that was not persisted", "sh");
    const rescuer = await submit(
      `cat >rescue <<'END'\n#!/bin/bash -e\ndir=${directory}\n${rescue!}END\nsbatch --nodes=2 rescue`,
    );
    assert.equal(await rescuer.ended(), "COMPLETED 0", rescuer.log());
    assert.equal(await job.run("cat data/out/*"), "1\n2\n3\n4\n5\n6\n7\n");
  });
});
