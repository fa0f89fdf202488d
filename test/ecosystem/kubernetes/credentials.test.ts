import assert from "node:assert/strict";
import type { V1Secret } from "@kubernetes/client-node";
import { parse } from "yaml";
import { connectKubernetes, loadKubeConfig, secretText } from "../../../src/kubernetes/client.ts";
import { ensureSecrets } from "../../../src/kubernetes/credentials/run.ts";
import { quoted } from "../../../src/lineage/sandbox/confinement.ts";
import { dayMs } from "../../../src/security/tls/certificates.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { natsServerPid } from "../nats-server-pid.ts";
import { kubeconfig, run, until } from "./support/cluster.ts";
import { useNamespace } from "./support/namespace.ts";
import { installWeir, type Release, type Values } from "./support/release.ts";

describe("the credentials of a Helm release [needs: kubernetes]", function () {
  const namespace = useNamespace(this, "credentials");
  const running = "app.kubernetes.io/component in (master,worker,cli)";
  const filesOf = async (name: string) => secretText(await namespace.get<V1Secret>("secret", name));
  const guide = (heading: string) => codeBlocks("operations/kubernetes.md", heading, "sh");
  let release: Release;

  before(async () => {
    release = await installWeir(namespace);
  });

  function ensure(name: string, supplied?: string) {
    const config = loadKubeConfig(kubeconfig());
    config.contexts = config.contexts.map((each) => ({ ...each, namespace: namespace.name }));
    return ensureSecrets(connectKubernetes(config), {
      release: name,
      clusterName: name,
      lifetimeMs: dayMs,
      hosts: {},
      caSecret: supplied ?? `${name}-ca`,
      isCaSupplied: supplied !== undefined,
    });
  }

  function shell(directory: string, script: string): Promise<string> {
    const setup = `repository=$PWD; cd ${quoted(directory)}
      kubectl() { command kubectl --namespace ${namespace.name} "$@"; }
      weir() { "$repository/node_modules/.bin/tsx" "$repository/src/cli/main.ts" "$@"; }`;
    return run(["bash", "-euc", `${setup}\n${script}`]);
  }

  async function untilPodsHaveSecrets(): Promise<void> {
    // Any change to a pod makes kubelet update its volumes at once.
    await namespace.kubectl("annotate", "pods", "-l", running, "--overwrite", `at=${Date.now()}`);
    for (const { metadata, spec } of await namespace.pods(running)) {
      const secret = spec!.volumes!.find(({ name }) => name === "certs")!.secret!.secretName!;
      const files = await filesOf(secret);
      const read = `cd /etc/weir/certs; cat ${Object.keys(files).join(" ")}`;
      await until(
        `the files of ${metadata!.name!}`,
        async () =>
          (await namespace.shell(metadata!.name!, read)) === Object.values(files).join(""),
      );
    }
  }

  it("come from one CA when several first runs race, and then stay the same", async () => {
    await Promise.all([1, 2, 3, 4].map(() => ensure("race")));
    assert.deepEqual(await ensure("race"), []);
  });

  it("can come from a supplied CA, which is never created", async () => {
    await assert.rejects(ensure("own", "missing"), { code: "NotFound", message: /"missing"/ });
    await ensure("own", "weir-ca");
    assert.equal((await filesOf("own-worker"))["secret"], (await filesOf("weir-ca"))["secret"]);
  });

  it("are issued by an account that cannot read or create other Secrets", async () => {
    const as = `--as=system:serviceaccount:${namespace.name}:weir-credentials`;
    for (const command of ["get secrets", "get secret other", "create secret generic other"]) {
      await assert.rejects(namespace.kubectl(as, ...command.split(" ")), /forbidden/);
    }
  });

  it("are backed up, restored and rotated as the guide says, without a restart", () =>
    withTempDir(async (directory) => {
      const old = await filesOf("weir-ca");
      const [backup, restore] = guide("Backing up the CA");
      await shell(directory, `${backup!}kubectl delete secret weir-ca`);
      await assert.rejects(ensure("weir"), /Hint: restore it/);
      await shell(directory, restore!);
      assert.deepEqual(await filesOf("weir-ca"), old);

      await release.shell("echo hello > /tmp/file; weir fs put /tmp/file /file");
      const natsServer = () => namespace.shell("weir-worker-0", `echo ${natsServerPid}`);
      const first = await natsServer();
      assert.match(first, /^\d+\n$/);
      for (const step of guide("Rotating the CA")) {
        await shell(directory, step + guide("Renewal")[0]!);
        await untilPodsHaveSecrets();
        // After the last step, this needs the worker's NATS server to have its new certificate.
        assert.equal(await until("a read", () => release.weir("fs", "cat", "/file")), "hello\n");
      }
      assert(!(await filesOf("weir-admin"))["ca.crt"]!.includes(old["ca.crt"]!.trim()));
      assert.equal(await natsServer(), first);
      for (const { status } of await namespace.pods(running)) {
        assert.equal(status!.containerStatuses![0]!.restartCount, 0);
      }
    }));

  it("let the workers use a shared NATS server, as the guide says", () =>
    withTempDir(async (directory) => {
      const heading = "A shared NATS server";
      await shell(directory, guide("Backing up the CA")[0]! + guide(heading)[0]!);
      const container = {
        command: ["nats-server", "-c", "/etc/nats/nats.conf"],
        volumeMounts: [{ name: "nats", mountPath: "/etc/nats" }],
      };
      const volumes = [{ name: "nats", secret: { secretName: "relay" } }];
      await namespace.startPod("relay", container, { volumes });
      await namespace.kubectl("label", "pod/relay", "app=relay");
      await namespace.kubectl("expose", "pod/relay", "--port=4222");
      const [values] = codeBlocks("operations/kubernetes.md", heading);
      await release.upgrade(parse(values!.replace("relay.example.com", "relay")) as Values);
      assert.equal(await namespace.shell("weir-worker-0", `echo ${natsServerPid}`), "\n");
      assert.equal(await release.shell("echo hi | weir fs put - /hi >&2; weir fs cat /hi"), "hi\n");
    }));
});
