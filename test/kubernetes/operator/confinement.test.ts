import assert from "node:assert/strict";
import { adminConfig } from "../../../src/kubernetes/operator/admin.ts";
import { checkConfined, valuesOf } from "../../../src/kubernetes/operator/cluster/render.ts";

describe("The operator, given a tenant's input,", () => {
  it("installs neither a CSI driver nor an operator", () => {
    for (const key of ["csi", "operator"]) {
      assert.throws(() => valuesOf({ [key]: { enabled: true } }, {}), { code: "ConfigInvalid" });
    }
  });

  it("creates only the cluster's own objects, in its namespace", () => {
    const cluster = { name: "weir", namespace: "team" };
    const metadata = { name: "weir-worker", namespace: "team" };
    const allowed = { apiVersion: "apps/v1", kind: "StatefulSet", metadata };
    checkConfined(cluster, allowed);
    const changes: object[] = [
      { apiVersion: "rbac.authorization.k8s.io/v1", kind: "ClusterRoleBinding" },
      { metadata: { ...metadata, namespace: "kube-system" } },
      { metadata: { name: "weir-worker" } },
      { metadata: { ...metadata, name: "database" } },
      { spec: { template: { spec: { volumes: [{ hostPath: { path: "/" } }] } } } },
    ];
    for (const change of changes) {
      const manifest = { ...allowed, ...change };
      assert.throws(() => checkConfined(cluster, manifest), { code: "ConfigInvalid" });
    }
  });

  it("ignores the security settings in a cluster's configuration", () => {
    const masters = [{ name: "master", host: "master" }];
    const security = { insecure: true, tokenFile: "/var/run/secrets/token", caFile: "/etc/ca" };
    assert.deepEqual(
      adminConfig(JSON.stringify({ masters, security }), "/certs"),
      adminConfig(JSON.stringify({ masters }), "/certs"),
    );
  });
});
