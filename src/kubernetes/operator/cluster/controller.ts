/**
 * The controller of WeirCluster resources. Each pass observes the cluster and takes one step. It
 * keeps only a cache in memory, so the operator can be restarted at any point.
 */
import { LRUCache } from "lru-cache";
import { WeirError } from "../../../lib/errors.ts";
import { kubernetesError } from "../../client.ts";
import { type Controller, pollMs } from "../controller.ts";
import { admitMasters, asAdmin, drainWorkers, finalizeUpgrade, rollOut } from "./actions.ts";
import { checkClusterVersion } from "./finalization.ts";
import { applyObjects } from "./objects.ts";
import { observeWeir, observeWorkloads } from "./observe.ts";
import { checkMasterCount, type ClusterState, planScaling, workloadOf } from "./plan.ts";
import { removeCluster } from "./removal.ts";
import { type ClusterSpec, type Manifest, renderCluster } from "./render.ts";
import {
  type ClusterPass,
  type ClusterStatus,
  reportAvailability,
  reportBackups,
  reportReadiness,
  reportVersions,
} from "./status.ts";

const pauseAnnotation = "weir.io/paused";
const idlePollMs = 10_000;
/** The objects are applied again this often, which undoes manual changes. */
const reapplyMs = 300_000;

export class ClusterController implements Controller<ClusterSpec, ClusterStatus> {
  readonly plural = "weirclusters";
  readonly #defaults: ClusterSpec;
  /** The manifests that were applied recently, by the uid of their WeirCluster. */
  readonly #applied = new LRUCache<string, { generation: number; manifests: Manifest[] }>({
    max: 1000,
    ttl: reapplyMs,
  });

  constructor(environment: NodeJS.ProcessEnv) {
    this.#defaults = JSON.parse(environment["CLUSTER_DEFAULTS"] ?? "{}") as ClusterSpec;
  }

  async reconcile(pass: ClusterPass): Promise<number> {
    const { kubernetes } = pass.context;
    const { metadata: cluster, spec } = pass.resource;
    const { uid, generation } = cluster;
    if (cluster.namespace === kubernetes.namespace) {
      const reason = "its pods could read the Secrets of the operator and the CSI driver";
      throw new WeirError("NotPermitted", `Cannot run a cluster in this namespace: ${reason}`);
    }
    const state = await observe(pass);
    if (cluster.annotations?.[pauseAnnotation] === "true") {
      this.#applied.delete(uid);
      pass.condition("Ready", false, "Paused", `Remove the annotation ${pauseAnnotation}`);
      return idlePollMs;
    }
    // Admit masters before rendering the spec, so that an invalid spec cannot keep a master from
    // rejoining.
    const admission = await admitMasters(pass, state);
    checkClusterVersion({ wanted: spec.clusterVersion, current: pass.status.clusterVersion });

    const applied = this.#applied.get(uid);
    const isApplied = applied?.generation === generation;
    const manifests = isApplied
      ? applied.manifests
      : await renderCluster(kubernetes, cluster, spec, this.#defaults);
    const find = (kind: string, suffix: string) =>
      manifests.find((it) => it.kind === kind && it.metadata.name === `${cluster.name}-${suffix}`);
    checkMasterCount(state, find("StatefulSet", "master")!.spec!.replicas!);
    const workers = find("StatefulSet", "worker")!;
    const scaling = planScaling(state, workers.spec!.replicas!);
    const { replicas } = scaling;
    let { workloads } = state;
    if (!isApplied || replicas !== workloadOf(state, "worker")?.replicas) {
      const sized = manifests.map((each) =>
        each === workers ? { ...each, spec: { ...each.spec, replicas } } : each,
      );
      await applyObjects(kubernetes, cluster, spec, sized);
      this.#applied.set(uid, { generation, manifests });
      workloads = await observeWorkloads(kubernetes, cluster);
    }
    const latest = { ...state, workloads };
    const draining = await drainWorkers(pass, latest, scaling);
    const upgrade = await rollOut(pass, latest);
    const finalization = await finalizeUpgrade(pass, latest);
    await reportBackups(pass, find("CronJob", "backup") !== undefined);
    const activity = admission ?? draining ?? upgrade ?? finalization;
    const isReady = await reportReadiness(pass, latest, activity);
    return isReady ? idlePollMs : pollMs;
  }

  finalize(pass: ClusterPass): Promise<boolean> {
    return removeCluster(pass);
  }
}

/** Reads the cluster's state and reports its availability. Tolerates a cluster that is down. */
async function observe(pass: ClusterPass): Promise<ClusterState> {
  const cluster = pass.resource.metadata;
  const workloads = await observeWorkloads(pass.context.kubernetes, cluster);
  const masters = workloads.find(({ component }) => component === "master")?.pods ?? [];
  const answer = masters.some(({ isRunning }) => isRunning)
    ? await asAdmin(pass, ({ client }) =>
        observeWeir(client, cluster, ({ isLive, isDraining }) => isDraining || !isLive),
      ).catch((thrown: unknown) => kubernetesError(thrown, "Cannot reach the leader").message)
    : "No master is running";
  const [weir, error] = typeof answer === "string" ? [undefined, answer] : [answer, undefined];
  if (weir !== undefined) {
    pass.status.clusterId = weir.clusterId;
    reportVersions(pass, weir.upgrade);
  }
  const state = { workloads, weir, hasFormed: pass.status.clusterId !== undefined };
  await reportAvailability(pass, state, error);
  return state;
}
