/** Validates the OLM bundle, and runs its operator. The test creates the objects that OLM would. */
import assert from "node:assert/strict";
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { V1DeploymentSpec, V1Pod } from "@kubernetes/client-node";
import { parse } from "yaml";
import { createAuthority, issueCertificate } from "../../../src/security/tls/authority.ts";
import { dayMs } from "../../../src/security/tls/certificates.ts";
import { image, kubectl, run, until } from "./support/cluster.ts";
import { restrictedPod, useNamespace } from "./support/namespace.ts";
import { mergeValues, smallValues, type Values } from "./support/release.ts";

interface ClusterServiceVersion {
  metadata: { annotations: Record<string, string> };
  spec: {
    install: {
      spec: {
        clusterPermissions: [{ serviceAccountName: string; rules: object[] }];
        deployments: [{ name: string; spec: V1DeploymentSpec }];
      };
    };
    webhookdefinitions: [Values];
  };
}

const csvFile = "manifests/weir.clusterserviceversion.yaml";
const validator = join(import.meta.dirname, "bundle-validator");
/** The validators import much of Kubernetes, which compiles far faster without optimization. */
const flags = ["-gcflags=all=-N -l -dwarf=false", "-gcflags=std="];
const findingsOf = (bundle: string) =>
  run(["sh", "scripts/go.sh", "-C", validator, "run", ...flags, ".", bundle]);

describe("The OLM bundle [needs: kubernetes]", function () {
  const system = useNamespace(this, "olm");
  const tenant = useNamespace(this, "olm-tenant");
  let directory: string;
  let bundle: string;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-olm-"));
    bundle = join(directory, "bundle");
    await run(["npm", "run", "olm-bundle", bundle, image()]);
  });
  after(() => rmSync(directory, { recursive: true, force: true }));

  async function install({ spec }: ClusterServiceVersion): Promise<void> {
    const [{ serviceAccountName, rules }] = spec.install.spec.clusterPermissions;
    const [{ name, spec: deployment }] = spec.install.spec.deployments;
    const [
      {
        type,
        generateName,
        deploymentName,
        containerPort: port,
        targetPort,
        webhookPath: path,
        ...webhook
      },
    ] = spec.webhookdefinitions;
    assert.deepEqual([type, deploymentName], ["MutatingAdmissionWebhook", name]);
    const namespace = system.name;
    const { certificate, signer } = await createAuthority("olm");
    const hosts = [`${name}.${namespace}.svc`];
    const pem = await issueCertificate(signer, {
      clusterName: "olm",
      role: "gateway",
      hosts,
      lifetimeMs: dayMs,
    });
    const pod = deployment.template.spec!;
    const mountPath = "/tmp/k8s-webhook-server/serving-certs";
    pod.volumes!.push({ name: "cert", secret: { secretName: name } });
    pod.containers[0]!.volumeMounts!.push({ name: "cert", mountPath });
    const clientConfig = { caBundle: btoa(certificate), service: { namespace, name, path, port } };

    for (const crd of ["weirclusters.weir.io", "datasets.weir.io"]) {
      if ((await kubectl("get", "crd", crd, "--ignore-not-found")) !== "") continue;
      await kubectl("create", "--filename", join(bundle, `manifests/${crd}.crd.yaml`));
      system.defer(() => kubectl("delete", "crd", crd, "--timeout=1m"));
    }
    const kinds = "clusterrole,clusterrolebinding,mutatingwebhookconfiguration";
    system.defer(() => kubectl("delete", kinds, namespace, "--ignore-not-found"));
    const object = (apiVersion: string, kind: string, name: string, fields: object = {}) => ({
      apiVersion,
      kind,
      metadata: { name },
      ...fields,
    });
    const rbac = "rbac.authorization.k8s.io";
    await system.apply(
      object("v1", "ServiceAccount", serviceAccountName),
      object(`${rbac}/v1`, "ClusterRole", namespace, { rules }),
      object(`${rbac}/v1`, "ClusterRoleBinding", namespace, {
        roleRef: { apiGroup: rbac, kind: "ClusterRole", name: namespace },
        subjects: [{ kind: "ServiceAccount", namespace, name: serviceAccountName }],
      }),
      object("v1", "Secret", name, { stringData: { "tls.crt": pem, "tls.key": pem } }),
      object("v1", "Service", name, {
        spec: { selector: deployment.selector.matchLabels, ports: [{ port, targetPort }] },
      }),
      object("apps/v1", "Deployment", name, { spec: deployment }),
      object("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", namespace, {
        webhooks: [{ ...webhook, name: generateName, clientConfig }],
      }),
    );
    await system.wait(`deployment/${name}`, "condition=Available");
  }

  it("passes the Operator Framework's validators, which reject a damaged copy", async () => {
    assert.equal(await findingsOf(bundle), "");
    const damaged = join(directory, "damaged");
    cpSync(bundle, damaged, { recursive: true });
    rmSync(join(damaged, "manifests/datasets.weir.io.crd.yaml"));
    const text = readFileSync(join(bundle, csvFile), "utf8");
    writeFileSync(join(damaged, csvFile), text.replace("Big Data", "Plumbing"));
    const findings = await findingsOf(damaged);
    assert.match(findings, /Dataset" not found in bundle/);
    assert.match(findings, /"Plumbing" is not in the set of standard categories/);
  });

  it("runs an operator that installs the example cluster and places a Dataset's pods", async () => {
    const csv = parse(readFileSync(join(bundle, csvFile), "utf8")) as ClusterServiceVersion;
    await install(csv);
    const [cluster, dataset] = JSON.parse(csv.metadata.annotations["alm-examples"]!) as Values[];
    // Allow no storage, so that the example Dataset does not make the workers contact AWS.
    const spec = mergeValues(smallValues, { datasets: { allowedUris: [] } });
    await tenant.apply(mergeValues(cluster!, { spec }), dataset!);
    await tenant.wait("weircluster/weir");
    await until("the Dataset's status", async () =>
      JSON.stringify(await tenant.get("dataset/photos")).includes("datasets.allowedUris"),
    );
    const volumes = [{ name: "data", persistentVolumeClaim: { claimName: "photos" } }];
    const pod = JSON.stringify(restrictedPod("reader", {}, { volumes }));
    const create = ["create", "--dry-run=server", "--filename=-", "--output=json"];
    await until("the webhook's affinity", async () => {
      const text = await run(["kubectl", "--namespace", tenant.name, ...create], pod);
      return (JSON.parse(text) as V1Pod).spec!.affinity?.nodeAffinity;
    });
  });
});
