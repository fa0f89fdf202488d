/** Installs the chart and runs the CLI against the result. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { KubernetesObject, V1Pod } from "@kubernetes/client-node";
import { parse } from "yaml";
import { chart, image, run, until } from "./cluster.ts";
import type { Namespace } from "./namespace.ts";

export type Values = Readonly<Record<string, unknown>>;

/** One master, one worker and no gateway. */
export const smallValues = parse(
  readFileSync(join(import.meta.dirname, "small-values.yaml"), "utf8"),
) as Values;

/** Returns the values that select the image under test. */
export function imageValues(name = image()): Values {
  const colon = name.lastIndexOf(":");
  return { image: { repository: name.slice(0, colon), tag: name.slice(colon + 1) } };
}

/** Merges values as Helm does: maps recursively, and anything else by replacement. */
export function mergeValues(...layers: readonly Values[]): Values {
  const isMap = (value: unknown): value is Values => value?.constructor === Object;
  const merged: Record<string, unknown> = {};
  for (const [key, value] of layers.flatMap((layer) => Object.entries(layer))) {
    const old = merged[key];
    merged[key] = isMap(old) && isMap(value) ? mergeValues(old, value) : value;
  }
  return merged;
}

/** A Helm release. `weir` and `ready` also work for a WeirCluster of that name. */
export class Release {
  readonly namespace: Namespace;
  readonly name: string;
  #values: Values = {};

  constructor(namespace: Namespace, name = "weir") {
    this.namespace = namespace;
    this.name = name;
  }

  /** Returns the label selector of the release, or of one component such as "master". */
  selector(component?: string): string {
    const instance = `app.kubernetes.io/instance=${this.name}`;
    return component ? `${instance},app.kubernetes.io/component=${component}` : instance;
  }

  /** Installs or upgrades the release, adding to the values of earlier calls. Does not wait. */
  async apply(changes: Values = {}): Promise<void> {
    const values = mergeValues(imageValues(), this.#values, changes);
    const args = ["--install", this.name, chart, "--namespace", this.namespace.name, "--values=-"];
    await run(["helm", "upgrade", ...args], JSON.stringify(values));
    this.#values = values;
  }

  /** Like `apply`, and waits for the rollout. */
  async upgrade(changes: Values = {}): Promise<void> {
    await this.apply(changes);
    await this.ready();
  }

  /** Waits until every pod of the release's workloads is up to date and ready. */
  async ready(): Promise<void> {
    const query = ["statefulsets,deployments,daemonsets", `--selector=${this.selector()}`];
    await until(`the pods of ${this.name}`, async () => {
      const { items } = await this.namespace.get<{ items: Workload[] }>(...query);
      return items.length > 0 && items.every(isRolledOut);
    });
  }

  /** Uninstalls the release. Its pods may still be stopping afterwards. */
  async uninstall(): Promise<void> {
    await this.namespace.helm("uninstall", this.name, "--ignore-not-found");
  }

  /** Deletes the volumes and pods of all masters, and the Job that has initialized them. */
  async loseMasters(): Promise<void> {
    const { namespace } = this;
    const old = (await namespace.pods(this.selector("master"))).map(({ metadata }) => metadata!);
    await namespace.kubectl("delete", "jobs", "-l", this.selector("init"), "--cascade=foreground");
    const objects = old.flatMap(({ name }) => [`pvc/data-${name!}`, `pod/${name!}`]);
    await namespace.kubectl("delete", "--wait=false", ...objects);
    await until("new masters", async () => {
      const pods = await namespace.pods(this.selector("master"));
      const isNew = ({ metadata, status }: V1Pod) =>
        status?.phase === "Running" && old.every(({ uid }) => uid !== metadata!.uid);
      return pods.filter(isNew).length === old.length;
    });
  }

  /** Waits for the Job `init` to complete, and checks that it has left the masters empty. */
  async assertUninitialized(): Promise<void> {
    const selector = `--selector=${this.selector("init")}`;
    await until("the Job init", () =>
      this.namespace.kubectl("wait", "jobs", selector, "--for=condition=Complete", "--timeout=5s"),
    );
    assert.match(await this.namespace.kubectl("logs", selector), /was initialized before/);
    await until("only empty masters", async () => {
      const status = await this.shell("weir status || true");
      return /The cluster is uninitialized/.test(status) && !/ down /.test(status);
    });
  }

  /** Runs the CLI as the admin and returns its output. Rejects unless it exits with 0. */
  weir(...args: readonly string[]): Promise<string> {
    return this.exec(["weir", ...args]);
  }

  /** Runs the CLI with `--json` and parses its output. */
  async json<T>(...args: readonly string[]): Promise<T> {
    return JSON.parse(await this.weir(...args, "--json")) as T;
  }

  /** Runs a Bash script in which `weir` acts as the admin. */
  shell(script: string): Promise<string> {
    return this.exec(["bash", "-euo", "pipefail", "-c", script]);
  }

  /** Runs a command in the admin's pod. */
  exec(command: readonly string[], input?: string | Uint8Array): Promise<string> {
    return this.namespace.exec(`deployment/${this.name}-cli`, command, input);
  }
}

interface Workload {
  readonly kind: string;
  readonly metadata: { readonly generation: number };
  readonly spec: { readonly replicas?: number };
  readonly status: Readonly<Record<string, number>>;
}

/** Unlike `kubectl rollout status`, this also handles the operator's OnDelete strategy. */
function isRolledOut({ kind, metadata, spec, status }: Workload): boolean {
  const counts =
    kind === "DaemonSet"
      ? ["numberReady", "updatedNumberScheduled"]
      : ["replicas", "readyReplicas", "updatedReplicas"];
  const wanted = spec.replicas ?? status["desiredNumberScheduled"];
  const isObserved = status["observedGeneration"] === metadata.generation;
  return isObserved && counts.every((count) => (status[count] ?? 0) === wanted);
}

/**
 * Installs the chart with `smallValues` and `values`, and waits until it is ready. The release is
 * uninstalled with its namespace. `size: "default"` takes only the root from `smallValues`.
 */
export async function installWeir(
  namespace: Namespace,
  options: { name?: string; values?: Values; size?: "small" | "default" } = {},
): Promise<Release> {
  const release = new Release(namespace, options.name);
  if (options.values?.["operator"]) namespace.defer(() => removeDefinitions(namespace));
  namespace.defer(() => release.uninstall());
  const base = options.size === "default" ? { root: smallValues["root"] } : smallValues;
  await release.upgrade(mergeValues(base, options.values ?? {}));
  return release;
}

/** Deletes the CRDs that a release in this namespace has created, since uninstalling keeps them. */
async function removeDefinitions(namespace: Namespace): Promise<void> {
  const { items } = await namespace.get<{ items: KubernetesObject[] }>("crds");
  for (const { metadata } of items) {
    if (metadata?.annotations?.["meta.helm.sh/release-namespace"] !== namespace.name) continue;
    await namespace.kubectl("delete", "crd", metadata.name!, "--timeout=1m");
  }
}
