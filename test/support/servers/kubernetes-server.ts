/**
 * Simulates the Kubernetes API for the Jobs and pods of one namespace: TLS, a token, per-verb
 * permissions, validation, dry runs, selectors and deletion propagation. Pods really run
 * (kubernetes-pod.ts), which requires root. Images, limits and deadlines are not simulated.
 */
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import type { IncomingMessage } from "node:http";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { type JobManifest, jobManifest, Pod } from "./kubernetes-pod.ts";

type Answer = readonly [status: number, body: object];

const namespace = "jobs";
const pem = (name: string) => readFileSync(new URL(`../tls/${name}.pem`, import.meta.url));
const resources: Readonly<Record<string, string>> = {
  [`/apis/batch/v1/namespaces/${namespace}/jobs`]: "jobs",
  [`/api/v1/namespaces/${namespace}/pods`]: "pods",
};
const verbs: Readonly<Record<string, string>> = {
  GET: "list",
  POST: "create",
  DELETE: "deletecollection",
};

export class KubernetesServer {
  /** The service account directory, as mounted in a pod. */
  readonly accountDir: string;
  /** Jobs and pods are both keyed by Job name. */
  readonly jobs = new Map<string, JobManifest>();
  readonly pods = new Map<string, Pod>();
  /** `away` rejects requests. `mute` executes them without responding. */
  trouble: "away" | "mute" | undefined;
  turnedAwayCount = 0;
  readonly #claims: Readonly<Record<string, string>>;
  #token = "";
  readonly #server = createServer(
    { key: pem("local-key"), cert: pem("local") },
    (request, response) => {
      void this.#answer(request).then(([status, body]) => {
        if (this.trouble === "mute") response.destroy();
        else
          response
            .writeHead(status, { "content-type": "application/json" })
            .end(JSON.stringify(body));
      });
    },
  );

  private constructor(accountDir: string, claims: Readonly<Record<string, string>>) {
    this.accountDir = accountDir;
    this.#claims = claims;
  }

  /** `claims`: the directory of each PersistentVolumeClaim. */
  static async start(claims: Readonly<Record<string, string>>): Promise<KubernetesServer> {
    const api = new KubernetesServer(await mkdtemp(join(tmpdir(), "weir-kubernetes-")), claims);
    await writeFile(join(api.accountDir, "ca.crt"), pem("authority"));
    await writeFile(join(api.accountDir, "namespace"), namespace);
    await api.replaceToken();
    await once(api.#server.listen(0, "127.0.0.1"), "listening");
    return api;
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port;
  }

  async replaceToken(): Promise<void> {
    this.#token = randomUUID();
    await writeFile(join(this.accountDir, "token"), this.#token);
  }

  async deletePod(name: string): Promise<void> {
    await this.pods.get(name)?.kill();
    this.pods.delete(name);
  }

  async stop(): Promise<void> {
    this.#server.close().closeAllConnections();
    for (const name of this.pods.keys()) await this.deletePod(name);
    await rm(this.accountDir, { recursive: true, force: true });
  }

  async #answer(request: IncomingMessage): Promise<Answer> {
    if (this.trouble === "away") {
      this.turnedAwayCount++;
      return failure(503, "the server is currently unable to handle the request");
    }
    if (request.headers.authorization !== `Bearer ${this.#token}`)
      return failure(401, "Unauthorized");
    const { pathname, searchParams: query } = new URL(request.url!, "https://localhost");
    const [label, value] = query.get("labelSelector")?.split("=") ?? [];
    const isMeant = ({ metadata }: JobManifest | Pod) =>
      label === undefined || metadata.labels[label] === value;
    const jobs = [...this.jobs.values()].filter(isMeant).map((job) => this.#withStatus(job));
    switch (`${verbs[request.method!]} ${resources[pathname]}`) {
      case "create jobs":
        if (request.headers["content-type"] !== "application/json")
          return failure(415, "Unsupported media type");
        return this.#create(await json(request), query);
      case "list jobs":
        return [200, { kind: "JobList", items: jobs }];
      case "list pods":
        return [200, { kind: "PodList", items: [...this.pods.values()].filter(isMeant) }];
      case "deletecollection jobs":
        for (const { metadata } of jobs) {
          this.jobs.delete(metadata.name);
          if (query.get("propagationPolicy") === "Background") await this.deletePod(metadata.name);
        }
        return [200, { kind: "JobList", items: jobs }];
      default:
        return failure(403, `${request.method} ${pathname} is forbidden`);
    }
  }

  #create(body: unknown, query: URLSearchParams): Answer {
    const { data: job, error } = jobManifest.safeParse(body);
    if (job === undefined)
      return failure(422, `Job.batch is invalid: ${error.issues[0]!.path.join(".")}`);
    const { name } = job.metadata;
    if (this.jobs.has(name)) return failure(409, `jobs.batch "${name}" already exists`);
    if (query.get("dryRun") !== "All") {
      this.jobs.set(name, job);
      this.pods.set(name, new Pod(job.spec.template, this.#claims));
    }
    return [201, { ...job, status: {} }];
  }

  #withStatus(job: JobManifest): JobManifest & { status: object } {
    // A pod that was deleted counts as one that has failed.
    const phase = this.pods.get(job.metadata.name)?.status.phase ?? "Failed";
    const end = {
      Succeeded: { type: "Complete" },
      Failed: { type: "Failed", reason: "BackoffLimitExceeded" },
    }[phase];
    return {
      ...job,
      status: end === undefined ? { active: 1 } : { conditions: [{ ...end, status: "True" }] },
    };
  }
}

function failure(code: number, message: string): Answer {
  return [code, { kind: "Status", apiVersion: "v1", status: "Failure", message, code }];
}
