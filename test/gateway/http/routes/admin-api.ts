/** A real cluster with a gateway, shared by the tests of one `describe` block. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../../src/client/client.ts";
import type { ProblemDetails } from "../../../../src/api/schemas/common.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { startGateway, type TestGateway } from "../../../support/gateway.ts";
import { LocalCluster, type LocalClusterOptions } from "../../../support/local-cluster.ts";
import { configOfUser } from "../../../support/users.ts";

export class AdminApi {
  cluster!: LocalCluster;
  client!: WeirClient;
  /** The token of an ordinary user. */
  user!: string;
  #gateway!: TestGateway;

  /** Registers the hooks that start and stop the cluster. */
  constructor(options: Omit<LocalClusterOptions, "directory">) {
    before(async () => {
      const directory = await mkdtemp(join(tmpdir(), "weir-api-"));
      this.cluster = await LocalCluster.start({ directory, masters: 1, ...options });
      const { config } = this.cluster;
      this.client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
      this.user = (await configOfUser(this.cluster, { uid: 1234 })).security.token!;
      this.#gateway = await startGateway(this.cluster);
    });
    after(async () => {
      try {
        await this.#gateway.stop();
        await this.client.close();
      } finally {
        await this.cluster.close();
        await rm(this.cluster.directory, { recursive: true, force: true });
      }
    });
  }

  /** Sends a request such as "GET /mounts", asserts that it succeeds, and returns the JSON. */
  async ok<T>(request: string, json?: unknown, token?: string): Promise<T> {
    const response = await this.send(request, json, token);
    const text = await response.text();
    assert.ok(response.ok, `${request}: ${text}`);
    return JSON.parse(text || "null") as T;
  }

  /** Asserts that a request fails with a status and code such as "404 NotFound". */
  async fails(expected: string, request: string, json?: unknown, token?: string): Promise<void> {
    const response = await this.send(request, json, token);
    const { code, detail } = (await response.json()) as ProblemDetails;
    const actual = `${response.status} ${code}`;
    assert.equal(actual, expected, `${request}: ${actual}: ${detail}`);
  }

  send(request: string, json?: unknown, token?: string): Promise<Response> {
    const [method, url] = request.split(" ") as [string, string];
    return this.#gateway.fetch(`/api/v1${url}`, { method, json, token });
  }
}
