/** Joined hosts on loopback, each in a directory of its own, driven by the real `weir` command. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { HostFiles } from "../../src/cli/host/files.ts";
import { hostLayoutOf } from "../../src/cli/host/layout.ts";
import { programOf } from "./local-cluster.ts";

export interface Outcome {
  readonly status: number;
  readonly stdout: string;
  readonly stderr: string;
}

export interface Invitation {
  readonly address: string;
  readonly masterToken: string;
  readonly workerToken: string;
}

export class JoinedHosts {
  readonly directory = mkdtempSync(join(tmpdir(), "weir-joined-"));
  readonly root = join(this.directory, "root");

  files(name: string): HostFiles {
    return new HostFiles(hostLayoutOf(join(this.directory, "hosts", name)));
  }

  /** Runs `weir` with the configuration of a host. `words` are separated by spaces. */
  try(name: string, words: string, environment: Record<string, string> = {}): Promise<Outcome> {
    const env = { ...process.env, WEIR_CONFIG: this.files(name).layout.config, ...environment };
    const args = [...programOf("cli"), ...words.split(" ")];
    return new Promise((resolve) => {
      execFile(process.execPath, args, { env }, (error, stdout, stderr) =>
        resolve({ status: Number(error?.code ?? 0), stdout, stderr }),
      );
    });
  }

  /** Like `try`, but the command must succeed. Returns its output. */
  async run(name: string, words: string, environment?: Record<string, string>): Promise<string> {
    const { status, stdout, stderr } = await this.try(name, words, environment);
    assert.equal(status, 0, `weir ${words}\n${stdout}${stderr}`);
    return stdout;
  }

  /** Like `try`, but the command must fail with this message. */
  async refuse(name: string, words: string, message: RegExp): Promise<void> {
    const { status, stderr } = await this.try(name, words);
    assert.match(stderr, message);
    assert.notEqual(status, 0);
  }

  async json<T>(name: string, words: string): Promise<T> {
    return JSON.parse(await this.run(name, `${words} --json`)) as T;
  }

  /** Returns the options that place a host. */
  place(name: string): string {
    return `--name ${name} --host 127.0.0.1 --ports auto ${this.dirOf(name)}`;
  }

  dirOf(name: string): string {
    return `--dir ${this.files(name).layout.home}`;
  }

  /** Stops all hosts, the masters last, and deletes their files. */
  async close(): Promise<void> {
    const parent = join(this.directory, "hosts");
    const names = existsSync(parent) ? readdirSync(parent) : [];
    const hasMaster = (name: string) => this.files(name).pemOf("master") !== undefined;
    for (const stage of [names.filter((each) => !hasMaster(each)), names.filter(hasMaster)]) {
      await Promise.all(stage.map((name) => this.try(name, `host stop ${this.dirOf(name)}`)));
    }
    for (const each of [...names.map((name) => this.files(name).layout.memory), this.directory]) {
      rmSync(each, { recursive: true, force: true });
    }
  }
}
