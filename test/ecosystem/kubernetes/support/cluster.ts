/**
 * Access to the Kubernetes cluster under test. `scripts/kubernetes/with-cluster.sh` selects it
 * through environment variables. The user's current context is never used by accident.
 */
import { execFile } from "node:child_process";
import { join } from "node:path";
import { eventually } from "../../../support/eventually.ts";

export const repository = join(import.meta.dirname, "../../../..");
export const chart = join(repository, "deploy/helm/weir");

/** The limit for any one wait. It is generous, because all pods may share a few cores. */
export const waitMs = 300_000;

function setting(name: string): string {
  const value = process.env[name];
  if (value) return value;
  throw new Error(`${name} is not set. Hint: see "Kubernetes" in docs/internals/testing.md`);
}

/** Returns the path of the cluster's kubeconfig file. */
export const kubeconfig = (): string => setting("WEIR_TEST_KUBECONFIG");

/** Returns Weir's image as `repository:tag`. It also has bash, coreutils, curl and node. */
export const image = (): string => setting("WEIR_TEST_IMAGE");

/** Returns the image to which tests upgrade, built from `../next-image`. It has the next format. */
export const nextImage = (): string => setting("WEIR_TEST_NEXT_IMAGE");

/**
 * Runs a program in the repository with `KUBECONFIG` set, and returns its standard output.
 * @throws Error with all of the program's output if it fails
 */
export function run(command: readonly string[], input: string | Uint8Array = ""): Promise<string> {
  const env = { ...process.env, KUBECONFIG: kubeconfig() };
  const options = { cwd: repository, env, maxBuffer: 2 ** 28, timeout: 3 * waitMs };
  return new Promise((resolve, reject) => {
    const child = execFile(command[0]!, command.slice(1), options, (error, stdout) =>
      error ? reject(new Error(error.message + stdout)) : resolve(stdout),
    );
    // A program may exit without reading its input. Its exit status decides the result.
    child.stdin?.on("error", () => {}).end(input);
  });
}

export const kubectl = (...args: readonly string[]): Promise<string> => run(["kubectl", ...args]);
export const helm = (...args: readonly string[]): Promise<string> => run(["helm", ...args]);

/**
 * Like `eventually`, but polls only every two seconds, because a probe usually starts kubectl.
 * @throws Error naming `what` after `timeoutMs`, with the last error of `probe` as its cause
 */
export function until<T>(
  what: string,
  probe: () => T | Promise<T>,
  timeoutMs = waitMs,
): Promise<Exclude<T, undefined | false>> {
  return eventually(what, probe, timeoutMs, 2000);
}
