/** Validates Job manifests and runs pods like a kubelet. Unsupported fields are rejected. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { z } from "zod";
import { sealed } from "../sealed-process.ts";

const dnsLabel = z
  .string()
  .max(63)
  .regex(/^[a-z0-9]([-a-z0-9]*[a-z0-9])?$/);
const labels = z.record(
  z.string().regex(/^([-.a-z0-9]+\/)?[a-zA-Z0-9]([-.\w]{0,61}[a-zA-Z0-9])?$/),
  z.string().regex(/^([a-zA-Z0-9]([-.\w]{0,61}[a-zA-Z0-9])?)?$/),
);
const quantity = z.string().regex(/^\d+(\.\d+)?(m|k|[MGT]|[KMGT]i)?$/);
const count = z.int32().min(0);
const below = z.string().refine((path) => !path.startsWith("/") && !path.split("/").includes(".."));

const container = z.strictObject({
  name: dnsLabel,
  image: z.string().min(1),
  command: z.array(z.string()),
  volumeMounts: z.tuple([
    z.strictObject({ name: dnsLabel, mountPath: z.string().min(1), subPath: below }),
  ]),
  resources: z.strictObject({ limits: z.partialRecord(z.enum(["cpu", "memory"]), quantity) }),
  securityContext: z
    .strictObject({
      ...{ runAsUser: count, runAsGroup: count, runAsNonRoot: z.boolean() },
      allowPrivilegeEscalation: z.literal(false),
      capabilities: z.strictObject({ drop: z.tuple([z.literal("ALL")]) }),
      seccompProfile: z.strictObject({ type: z.literal("RuntimeDefault") }),
    })
    .refine(({ runAsUser, runAsNonRoot }) => runAsUser !== 0 || !runAsNonRoot),
});

const podSpec = z
  .strictObject({
    containers: z.tuple([container]),
    volumes: z.tuple([
      z.strictObject({
        name: dnsLabel,
        persistentVolumeClaim: z.strictObject({ claimName: dnsLabel }),
      }),
    ]),
    nodeSelector: labels,
    restartPolicy: z.literal("Never"),
    automountServiceAccountToken: z.literal(false),
    enableServiceLinks: z.literal(false),
    securityContext: z.strictObject({ supplementalGroups: z.array(z.number()).optional() }),
    terminationGracePeriodSeconds: count,
  })
  .refine(({ containers, volumes }) => containers[0].volumeMounts[0].name === volumes[0].name);

export const jobManifest = z.strictObject({
  apiVersion: z.literal("batch/v1"),
  kind: z.literal("Job"),
  metadata: z.strictObject({ name: dnsLabel, labels }),
  spec: z.strictObject({
    template: z.strictObject({ metadata: z.strictObject({ labels }), spec: podSpec }),
    backoffLimit: z.literal(0),
    activeDeadlineSeconds: z.int().positive(),
    ttlSecondsAfterFinished: count,
  }),
});
export type JobManifest = z.infer<typeof jobManifest>;
type Template = JobManifest["spec"]["template"];

/**
 * Runs a pod's command in new namespaces, with its volume and user and no capabilities. The host's
 * file system serves as the image.
 */
export class Pod {
  readonly metadata: Template["metadata"];
  readonly spec: Template["spec"];
  status: { readonly phase: string; readonly [field: string]: unknown };
  #child: ChildProcess | undefined;

  /** `claims` maps each PersistentVolumeClaim to a directory. */
  constructor({ metadata, spec }: Template, claims: Readonly<Record<string, string>>) {
    this.metadata = metadata;
    this.spec = spec;
    const { claimName } = spec.volumes[0].persistentVolumeClaim;
    const message = `0/1 nodes are available: persistentvolumeclaim "${claimName}" not found.`;
    const unscheduled = { type: "PodScheduled", status: "False", reason: "Unschedulable", message };
    this.status = { phase: "Pending", conditions: [unscheduled] };
    if (claims[claimName] !== undefined) this.#start(claims[claimName]);
  }

  /** Kills the pod's processes without a status update, as in a node failure. */
  async kill(): Promise<void> {
    if (this.#child?.kill("SIGKILL") === true) await once(this.#child, "exit");
  }

  async evict(): Promise<void> {
    await this.kill();
    this.#show("Failed", { terminated: { exitCode: 137, reason: "Error" } });
    this.status = {
      ...this.status,
      reason: "Evicted",
      message: "The node was low on resource: memory.",
    };
  }

  async runOutOfMemory(): Promise<void> {
    await this.kill();
    this.#show("Failed", { terminated: { exitCode: 137, reason: "OOMKilled" } });
  }

  #start(volume: string): void {
    const [{ command, volumeMounts, securityContext: as }] = this.spec.containers;
    const [{ mountPath, subPath }] = volumeMounts;
    const source = join(volume, subPath);
    mkdirSync(source, { recursive: true });
    const [program, ...args] = [
      ...sealed,
      ...["/bin/sh", "-c", 'mount --bind "$0" "$1" && shift && exec "$@"', source, mountPath],
      ...["setpriv", `--reuid=${as.runAsUser}`, `--regid=${as.runAsGroup}`, "--clear-groups"],
      ...["--no-new-privs", "--bounding-set=-all", "--inh-caps=-all"],
      ...command.map((word) => word.split("$$").join("$")),
    ];
    this.#child = spawn(program, args, {
      cwd: "/",
      env: { PATH: "/usr/bin:/bin" },
      stdio: "ignore",
    });
    this.#show("Running", { running: {} });
    this.#child.once("exit", (exitCode) => {
      if (exitCode === 0)
        this.#show("Succeeded", { terminated: { exitCode, reason: "Completed" } });
      else if (exitCode !== null)
        this.#show("Failed", { terminated: { exitCode, reason: "Error" } });
    });
  }

  #show(phase: string, state: object): void {
    this.status = { phase, containerStatuses: [{ name: this.spec.containers[0].name, state }] };
  }
}
