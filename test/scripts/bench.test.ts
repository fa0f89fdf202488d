/** Runs benchmarks on a machine that lacks a program and cannot install it. */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";

/** In a mount namespace, overlays the program directories and removes `hidden` from them. */
function benchWithout(hidden: string, command: string) {
  const script = `mount -t tmpfs none /run
    for name in bin sbin; do
      mkdir /run/$name /run/$name.work
      mount -t overlay -o lowerdir=/usr/$name,upperdir=/run/$name,workdir=/run/$name.work none /usr/$name
      (cd /usr/$name && rm -f apt-get ${hidden})
    done
    mkdir /run/path && ln -s "$0" /run/path/node
    PATH=/run/path:/usr/bin exec ${command}`;
  return spawnSync("unshare", ["--mount", "sh", "-ec", script, process.execPath], {
    encoding: "utf8",
  });
}

describe("a benchmark [needs: root] [needs: netns]", function () {
  this.timeout(120_000);
  const bench = "node --import tsx bench/main.ts";

  for (const [name, program, debianPackage] of [
    ["scale-out", "nft", "nftables"],
    ["failover", "etcd", "etcd-server"],
    ["everyday", "python3", "python3"],
    ["stream", "nats-server", "nats-server"],
  ] as const) {
    it(`${name} names the package of ${program} before it starts`, () => {
      const { status, stdout, stderr } = benchWithout(program, `${bench} ${name}`);
      assert.deepEqual([status, stdout], [1, ""]);
      assert.ok(stderr.includes(`sudo apt-get install ${debianPackage}\n`), stderr);
      assert.doesNotMatch(stderr, /root|\n +at /);
    });
  }

  it("tells root in an unprivileged container what is missing", () => {
    const { stderr } = benchWithout("", `setpriv --bounding-set -sys_admin ${bench} scale-out`);
    assert.match(stderr, /may not create network namespaces\. Hint: .*--privileged\n$/);
  });
});
