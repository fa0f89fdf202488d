/**
 * Runs each job as a Dask task. Dask cannot stop a running task, so the worker cancels a job by
 * deleting a lease file that the job's wrapper script watches (see mailbox.ts).
 */
import { WeirError } from "../../lib/errors.ts";
import { noResources } from "../../rpc/protocol/lineage/job-resources.ts";
import { hasLimits } from "../sandbox/job-groups.ts";
import { DaskClient, type DaskSettings } from "./dask-client.ts";
import type { Engine, EngineJob, EngineOwner, EngineState } from "./engine.ts";

export class Dask implements Engine {
  readonly title = "Dask";
  readonly offer = { ...noResources, engine: "dask" };
  readonly #settings: DaskSettings;
  readonly #owner: EngineOwner;
  /**
   * The Python client process, shared by all jobs because it is slow to start. If the process
   * exits, Dask drops the tasks that it submitted.
   */
  #client: DaskClient | undefined;

  constructor(settings: DaskSettings, owner: EngineOwner) {
    this.#settings = settings;
    this.#owner = owner;
  }

  async open(): Promise<{ limitsJobs: boolean }> {
    await this.#connected().call("ping");
    return { limitsJobs: false };
  }

  async submit({ name, command, limits }: EngineJob): Promise<void> {
    if (hasLimits(limits)) {
      throw new WeirError(
        "NotSupported",
        "Cannot enforce the job's limits on Dask: it has no per-task limits; change worker.engine or remove the limits",
      );
    }
    const { uid, gid } = this.#owner.user;
    await this.#connected().call("submit", name, command, uid, gid);
  }

  async stateOf(name: string): Promise<EngineState> {
    const state = (await this.#client?.call("state", name)) as EngineState | null | undefined;
    return state ?? { kind: "lost", detail: "the connection to its scheduler broke" };
  }

  async remove(name: string): Promise<void> {
    await this.#client?.call("remove", name);
  }

  async close(): Promise<void> {
    await this.#client?.close();
  }

  #connected(): DaskClient {
    if (this.#client === undefined) {
      this.#client = new DaskClient(this.#settings);
      void this.#client.ended.then(() => (this.#client = undefined));
    }
    return this.#client;
  }
}
