/** A real S3 server in a pod. Its static binary is copied in, so it needs no image of its own. */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { runScript } from "../../guide-shell.ts";
import { until } from "./cluster.ts";
import type { Namespace } from "./namespace.ts";

/** The server at http://s3:9000. */
export class Minio {
  readonly #namespace: Namespace;
  readonly #accessKey: string;
  #secretKey = "";

  constructor(namespace: Namespace, accessKey: string) {
    this.#namespace = namespace;
    this.#accessKey = accessKey;
  }

  async install(): Promise<void> {
    const prefix = runScript("conda.sh", "minio", "minio-server=2025.01.20.14.49.07");
    const program = await readFile(join(prefix, "bin/minio"));
    const namespace = this.#namespace;
    await namespace.startPod(
      "s3",
      { workingDir: "/s3", volumeMounts: [{ name: "s3", mountPath: "/s3" }] },
      { volumes: [{ name: "s3", emptyDir: {} }] },
    );
    await namespace.exec("s3", ["sh", "-c", "cat >minio && chmod +x minio"], program);
    await namespace.kubectl("label", "pod/s3", "app=s3");
    await namespace.kubectl("expose", "pod/s3", "--port=9000");
  }

  /** Starts or restarts the server, which then accepts only this secret key. */
  async start(secretKey: string): Promise<void> {
    this.#secretKey = secretKey;
    await this.#namespace.shell(
      "s3",
      `while [ -e pid ] && kill -KILL "$(cat pid)"; do sleep 0.2; done
      export MINIO_ROOT_USER=${this.#accessKey} MINIO_ROOT_PASSWORD=${secretKey}
      HOME=/s3 MINIO_BROWSER=off MINIO_UPDATE=off ./minio server data >/proc/1/fd/1 2>&1 &
      echo $! >pid`,
    );
    await until("the S3 server", () => this.request("GET", ""));
  }

  /** Sends a signed request for `BUCKET/KEY` and returns the response. Rejects unless it succeeds. */
  request(method: "GET" | "PUT", path: string, body?: string): Promise<string> {
    const command = [
      ...["curl", "--silent", "--show-error", "--fail-with-body", "--request", method],
      ...["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", `${this.#accessKey}:${this.#secretKey}`],
      ...["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"],
      ...(body === undefined ? [] : ["--data-binary", "@-"]),
    ];
    return this.#namespace.exec("s3", [...command, `http://127.0.0.1:9000/${path}`], body);
  }
}
