/** A Kubernetes namespace that one test file owns, reports on after a failure, and removes. */
import { randomBytes } from "node:crypto";
import type { V1Container, V1Pod, V1PodList, V1PodSpec } from "@kubernetes/client-node";
import { helm, image, kubectl, run, until, waitMs } from "./cluster.ts";

type SecurityLevel = "restricted" | "baseline" | "privileged";

/** A uid and gid from OpenShift's range, for which the image has no passwd entry. */
export const arbitraryId = 1_000_650_000;

const timeout = `--timeout=${waitMs / 1000}s`;

export class Namespace {
  readonly name: string;
  readonly #cleanups: (() => Promise<unknown>)[] = [];

  constructor(name: string) {
    this.name = name;
  }

  /** Creates the namespace, unless it exists, and enforces a pod security level in it. */
  async create(level: SecurityLevel): Promise<void> {
    const labels = { "pod-security.kubernetes.io/enforce": level };
    await this.apply({
      apiVersion: "v1",
      kind: "Namespace",
      metadata: { name: this.name, labels },
    });
    await until("the default service account", () => this.get("serviceaccount/default"));
  }

  kubectl(...args: readonly string[]): Promise<string> {
    return kubectl("--namespace", this.name, ...args);
  }

  helm(...args: readonly string[]): Promise<string> {
    return helm("--namespace", this.name, ...args);
  }

  /** Applies objects or YAML texts. Use `defer` to remove those that have no namespace. */
  async apply(...manifests: readonly (object | string)[]): Promise<void> {
    const texts = manifests.map((each) => (typeof each === "string" ? each : JSON.stringify(each)));
    const input = texts.map((text) => `---\n${text}\n`).join("");
    await run(["kubectl", "--namespace", this.name, "apply", "--filename=-"], input);
  }

  /** Returns the parsed result of `kubectl get`, such as `get<V1Pod>("pod/reader")`. */
  async get<T = unknown>(...args: readonly string[]): Promise<T> {
    return JSON.parse(await this.kubectl("get", ...args, "--output=json")) as T;
  }

  async pods(selector = ""): Promise<V1Pod[]> {
    return (await this.get<V1PodList>("pods", `--selector=${selector}`)).items;
  }

  /** Waits until an object exists and meets a condition of `kubectl wait --for`. */
  async wait(object: string, condition = "condition=Ready"): Promise<void> {
    if (condition !== "delete") await until(object, () => this.get(object));
    await this.kubectl("wait", object, `--for=${condition}`, timeout);
  }

  /** Runs a command in a pod, or in a workload such as `deployment/name`. Returns its output. */
  exec(pod: string, command: readonly string[], input?: string | Uint8Array): Promise<string> {
    const stdin = input === undefined ? [] : ["--stdin"];
    const args = ["--namespace", this.name, "exec", "--quiet", ...stdin, pod];
    return run(["kubectl", ...args, "--", ...command], input);
  }

  /** Runs a Bash script in a pod. Rejects if any of its commands fails. */
  shell(pod: string, script: string): Promise<string> {
    return this.exec(pod, ["bash", "-euo", "pipefail", "-c", script]);
  }

  /** Starts a `restrictedPod` and waits until it is ready. */
  async startPod(...args: Parameters<typeof restrictedPod>): Promise<void> {
    await this.apply(restrictedPod(...args));
    await this.wait(`pod/${args[0]}`);
  }

  /** Registers a step for `remove`. Steps run in reverse order, before the namespace is deleted. */
  defer(cleanup: () => Promise<unknown>): void {
    this.#cleanups.unshift(cleanup);
  }

  /** Returns the pods, the warnings and the end of each container's log. Never rejects. */
  async diagnostics(): Promise<string> {
    const commands = [
      ["get", "pods,persistentvolumeclaims,jobs", "--output=wide"],
      ["events", "--types=Warning"],
    ];
    for (const { metadata, status } of await this.pods().catch(() => [])) {
      const logs = ["logs", metadata!.name!, "--all-containers", "--ignore-errors", "--tail=25"];
      commands.push(logs);
      const hasRestarted = status?.containerStatuses?.some((each) => each.restartCount > 0);
      if (hasRestarted) commands.push([...logs, "--previous"]);
    }
    let report = "";
    for (const args of commands) {
      const output = await this.kubectl(...args).catch(String);
      report += `\n$ kubectl -n ${this.name} ${args.join(" ")}\n${output}`;
    }
    return report;
  }

  /** Runs all deferred steps, even if some fail, and deletes the namespace. */
  async remove(): Promise<void> {
    const failures: string[] = [];
    const steps = [
      ...this.#cleanups.splice(0),
      () => kubectl("delete", "namespace", this.name, "--ignore-not-found", "--wait=false"),
      // The data is disposable, so workers need not wait for masters that are already gone.
      () => this.kubectl("delete", "pods", "--all", "--now", "--ignore-not-found", "--wait=false"),
      () => this.wait(`namespace/${this.name}`, "delete"),
    ];
    for (const step of steps) await step().catch((error: unknown) => failures.push(String(error)));
    if (failures.length > 0) throw new Error(failures.join("\n"));
  }
}

const namespacesBySuite = new Map<Mocha.Suite, Namespace[]>();

/**
 * Gives a mocha suite a namespace, and a timeout that suits Kubernetes. Call it first, as
 * `describe("…", function () { const namespace = useNamespace(this, "chart"); … })`.
 *
 * A suite's namespaces are removed in reverse order, so declare a driver's before its users'. With
 * `WEIR_TEST_KEEP=1` the name is fixed and nothing is removed, so the next run reuses everything.
 */
export function useNamespace(
  suite: Mocha.Suite,
  purpose: string,
  level: SecurityLevel = "restricted",
): Namespace {
  const isKept = process.env["WEIR_TEST_KEEP"] === "1";
  const suffix = isKept ? "kept" : randomBytes(2).toString("hex");
  const namespace = new Namespace(`weir-test-${purpose}-${suffix}`);
  const namespaces = namespacesBySuite.get(suite) ?? [];
  namespacesBySuite.set(suite, namespaces);
  namespaces.push(namespace);
  let hasRunTest = false;

  suite.timeout(3 * waitMs);
  suite.beforeAll(() => namespace.create(level));
  suite.afterEach(async function () {
    hasRunTest = true;
    if (this.currentTest?.state === "failed") console.error(await namespace.diagnostics());
  });
  if (namespaces.length > 1) return namespace;
  // One hook for all, because mocha skips the remaining hooks after a failure.
  suite.afterAll(async () => {
    // If no test ran, a `before` hook has failed.
    if (!hasRunTest) for (const each of namespaces) console.error(await each.diagnostics());
    if (isKept) return;
    await namespaces.reduceRight(
      (last, each) => last.finally(() => each.remove()),
      Promise.resolve(),
    );
  });
  return namespace;
}

/** Returns an idle pod of Weir's image that passes the `restricted` level with an arbitrary uid. */
export function restrictedPod(
  name: string,
  container: Partial<V1Container> = {},
  spec: Partial<V1PodSpec> = {},
): V1Pod {
  const security: object = spec.securityContext ?? {};
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name },
    spec: {
      restartPolicy: "Never",
      terminationGracePeriodSeconds: 1,
      ...spec,
      securityContext: {
        runAsNonRoot: true,
        runAsUser: arbitraryId,
        fsGroup: arbitraryId,
        seccompProfile: { type: "RuntimeDefault" },
        ...security,
      },
      containers: [
        {
          name: "main",
          image: image(),
          command: ["tini", "--", "sleep", "infinity"],
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: ["ALL"] } },
          ...container,
        },
      ],
    },
  };
}
