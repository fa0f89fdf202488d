import assert from "node:assert/strict";
import type { V1Secret } from "@kubernetes/client-node";
import { connectKubernetes, loadKubeConfig, secretText } from "../../../src/kubernetes/client.ts";
import { ensureSecrets } from "../../../src/kubernetes/credentials/run.ts";
import { quoted } from "../../../src/lineage/sandbox/confinement.ts";
import { dayMs } from "../../../src/security/tls/certificates.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { kubeconfig, run, until } from "./support/cluster.ts";
import { codeBlocks } from "./support/guide.ts";
import { useNamespace } from "./support/namespace.ts";
import { installWeir, type Release } from "./support/release.ts";

describe("the credentials of a Helm release [needs: kubernetes]", function () {
  const namespace = useNamespace(this, "credentials");
  const running = "app.kubernetes.io/component in (master,worker,nats,cli)";
  const filesOf = async (name: string) => secretText(await namespace.get<V1Secret>("secret", name));
  const guide = (heading: string) =>
    codeBlocks("operations/kubernetes-credentials.md", heading, "sh");
  let release: Release;

  before(async () => {
    release = await installWeir(namespace, { values: { nats: { replicas: 2 } } });
  });

  function ensure(name: string, supplied?: string) {
    const config = loadKubeConfig(kubeconfig());
    config.contexts = config.contexts.map((each) => ({ ...each, namespace: namespace.name }));
    return ensureSecrets(connectKubernetes(config), {
      ...{ release: name, clusterName: name, lifetimeMs: dayMs, hosts: {}, natsRoutes: [] },
      ...{ caSecret: supplied ?? `${name}-ca`, isCaSupplied: supplied !== undefined },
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
      const [backup, restore] = guide("Backup");
      await shell(directory, `${backup!}kubectl delete secret weir-ca`);
      await assert.rejects(ensure("weir"), /Hint: restore it/);
      await shell(directory, restore!);
      assert.deepEqual(await filesOf("weir-ca"), old);

      await release.shell("echo hello > /tmp/file; weir fs put /tmp/file /file");
      // The worker is connected to one NATS server, so one of these reads needs the route.
      const readThroughEachServer = async () => {
        for (const server of ["weir-nats-0", "weir-nats-1"]) {
          const urls = `WEIR_NATS_URLS='["nats://${server}.weir-nats:4222"]'`;
          assert.equal(await release.shell(`${urls} weir fs cat /file`), "hello\n");
        }
      };
      for (const [index, step] of guide("Rotating the CA").entries()) {
        await shell(directory, step + guide("Renewal")[0]!);
        await untilPodsHaveSecrets();
        await until("both NATS servers to reload", async () => {
          const logs = await namespace.kubectl("logs", "-l", release.selector("nats"), "--tail=-1");
          return logs.split("Reloaded server configuration").length > 2 * (index + 1);
        });
        await readThroughEachServer();
      }
      assert(!(await filesOf("weir-admin"))["ca.crt"]!.includes(old["ca.crt"]!.trim()));
      for (const { status } of await namespace.pods(running)) {
        assert.equal(status!.containerStatuses![0]!.restartCount, 0);
      }

      await namespace.kubectl("delete", "pod", "weir-nats-1");
      await release.ready();
      await until("a route with the new certificates", () =>
        readThroughEachServer().then(() => true),
      );
    }));
});
