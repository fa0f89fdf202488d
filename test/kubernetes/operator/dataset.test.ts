import assert from "node:assert/strict";
import type { V1Pod, V1PodSpec } from "@kubernetes/client-node";
import { cacheSummary } from "../../../src/kubernetes/operator/dataset/cache.ts";
import { affinityFor, levelsOf } from "../../../src/kubernetes/operator/dataset/locality.ts";
import { hiddenOptions } from "../../../src/kubernetes/operator/dataset/mount.ts";
import { withoutCredentials } from "../../../src/rpc/protocol/credentials.ts";
import { knownOptions } from "../../../src/ufs/open.ts";

describe("A Dataset", () => {
  it("rates nodes relative to the best one", () => {
    const levels = levelsOf(new Map(Object.entries({ a: 100, b: 50, c: 49, d: 0 })));
    assert.deepEqual(Object.fromEntries(levels), { a: "high", b: "high", c: "low" });
  });

  it("shows 100% only if every byte is known to be cached", () => {
    const shown = (bytes: number, cachedBytes: number, isListed: boolean) => {
      const { size, cached } = cacheSummary({ bytes, cachedBytes, isListed });
      return `${size} ${cached}`;
    };
    assert.equal(shown(1000, 1000, true), "1.00kB 100%");
    assert.equal(shown(1000, 999, true), "1.00kB 99%");
    assert.equal(shown(1000, 1000, false), ">=1.00kB <=100%");
    assert.equal(shown(0, 0, false), ">=0B 0%");
  });

  it("can remove every mount option that the masters do not list", () => {
    const names = Object.values(knownOptions).flat();
    const hidden = names.filter((name) => !(name in withoutCredentials({ [name]: "" })));
    assert.deepEqual(new Set(hiddenOptions), new Set(hidden));
  });
});

describe("The affinity for Datasets", () => {
  const [a, b] = ["team.dataset.weir.io/a", "team.dataset.weir.io/b"];
  const known = new Set([a, b]);
  const volumes = ["a", "a", "scratch"].map((claimName, index) => ({
    name: `volume-${index}`,
    persistentVolumeClaim: { claimName },
  }));
  const podWith = (spec: Partial<V1PodSpec> = {}, annotations = {}): V1Pod => ({
    metadata: { annotations },
    spec: { containers: [], volumes, ...spec },
  });
  const termsFor = (pod: V1Pod, namespace = "team") =>
    affinityFor(
      pod,
      namespace,
      known,
    )?.nodeAffinity?.preferredDuringSchedulingIgnoredDuringExecution?.map(
      ({ weight, preference }) => `${preference.matchExpressions?.[0]?.key} ${weight}`,
    );

  it("covers each claim that is a Dataset of the pod's namespace", () => {
    assert.deepEqual(termsFor(podWith()), [`${a} 50`, `${a} 10`]);
    assert.equal(termsFor(podWith(), "other"), undefined);
    assert.equal(termsFor(podWith({ nodeName: "chosen" })), undefined);
  });

  it("follows the annotation, and ignores names that would make the pod invalid", () => {
    const annotated = (names: string) => termsFor(podWith({}, { "weir.io/datasets": names }));
    assert.deepEqual(annotated("no such/name, b"), [`${b} 50`, `${b} 10`]);
    assert.equal(annotated(""), undefined);
  });

  it("keeps the pod's own rules, and is added only once", () => {
    const zone = { matchExpressions: [{ key: "zone", operator: "Exists" }] };
    const required = { nodeSelectorTerms: [zone] };
    const nodeAffinity = {
      requiredDuringSchedulingIgnoredDuringExecution: required,
      preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 1, preference: zone }],
    };
    const pod = podWith({ affinity: { nodeAffinity, podAntiAffinity: {} } });
    assert.deepEqual(termsFor(pod), ["zone 1", `${a} 50`, `${a} 10`]);
    const affinity = affinityFor(pod, "team", known)!;
    assert.deepEqual(affinity.podAntiAffinity, {});
    assert.deepEqual(
      affinity.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution,
      required,
    );
    assert.equal(termsFor(podWith({ affinity })), undefined);
  });
});
