/**
 * Tests whether this host lets a job without a sandbox have a mount point of its own.
 *
 * Only a real mount tells. Ubuntu's AppArmor lets anyone create a user namespace, and then denies
 * every capability in it.
 */
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { systemPath, withMount } from "./confinement.ts";

const timeoutMs = 30_000;
const hints = {
  unprivileged:
    "run the worker as root, or allow user namespaces. AppArmor denies them on Ubuntu 24.04 and later: " +
    "sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0. " +
    "Elsewhere, check user.max_user_namespaces and the container's seccomp profile",
  root: "give the worker the capability SYS_ADMIN, and no seccomp or AppArmor profile that denies mounts",
};

export class MountNamespaces {
  readonly #isUnprivileged: boolean;
  readonly #searchPath: string;
  #areUsable = false;

  constructor({ isUnprivileged = process.getuid?.() !== 0, searchPath = systemPath } = {}) {
    this.#isUnprivileged = isUnprivileged;
    this.#searchPath = searchPath;
  }

  /**
   * Returns why they cannot be used, with a hint. Only a success is remembered, so that the remedy
   * needs no restart.
   */
  async problem(): Promise<string | undefined> {
    if (this.#areUsable) return undefined;
    const mount = { tree: "/etc", point: "/etc" };
    const [program, ...args] = withMount(["true"], mount, this.#isUnprivileged);
    try {
      const options = { cwd: "/", env: { PATH: this.#searchPath }, timeout: timeoutMs };
      await promisify(execFile)(program, args, options);
      this.#areUsable = true;
      return undefined;
    } catch (error) {
      const { stderr = "", code } = error as { stderr?: string; code?: unknown };
      const detail = stderr.split("\n")[0] || `unshare: ${String(code)}`;
      const kind = this.#isUnprivileged ? "user" : "mount";
      const hint = this.#isUnprivileged ? hints.unprivileged : hints.root;
      return `the worker may not use a ${kind} namespace (${detail}). Hint: ${hint}`;
    }
  }
}
