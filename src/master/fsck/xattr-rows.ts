/**
 * Checks that an inode's stored attribute count, attribute size, ACL flags and mode agree with its
 * actual extended attributes. Does no I/O.
 */
import {
  accessAclName,
  decodeAcl,
  defaultAclName,
  isEquivalentToMode,
  modeOfAcl,
} from "../../rpc/inode-rules/acl.ts";
import { xattrBytesOf } from "../../rpc/inode-rules/xattr.ts";
import { nameOfXattr } from "../state/core/keys.ts";
import * as model from "../state/core/model.ts";
import { type CheckContext, recordOf, formatKey } from "./check-context.ts";

/** An inconsistency, described by what fsck found and what it expected. */
export type Problem = readonly [is: string, wanted: string];

export class XattrRows {
  readonly #context: CheckContext;
  #count = 0;
  #bytes = 0;
  /**
   * Which ACLs (access, default) this inode was found to have, as bits like those of `Inode.acl`.
   */
  #aclFlags = 0;
  #problems: Problem[] = [];
  /** Computes the mode that the inode should have according to its access ACL, if it has one. */
  #modeOf: ((mode: number) => number) | undefined;

  constructor(context: CheckContext) {
    this.#context = context;
  }

  row(key: string, row: Uint8Array): void {
    const value = recordOf(this.#context, model.xattrValue, key, row);
    if (value === undefined) return;
    const name = nameOfXattr(key);
    this.#count++;
    this.#bytes += xattrBytesOf(name, value);
    if (name === accessAclName) this.#checkAcl(name, value, model.accessAclBit);
    else if (name === defaultAclName) this.#checkAcl(name, value, model.defaultAclBit);
  }

  #checkAcl(name: string, value: Uint8Array, bit: number): void {
    this.#aclFlags |= bit;
    const decoded = decodeAcl(value);
    if ("fault" in decoded) {
      this.#problems.push([`has an invalid ${formatKey(name)}: ${decoded.fault}`, "a valid ACL"]);
    } else if (bit === model.accessAclBit) {
      const { acl } = decoded;
      this.#modeOf = (mode) => modeOfAcl(acl, mode);
      if (isEquivalentToMode(acl)) {
        this.#problems.push(["has an ACL that is equivalent to its mode", "none"]);
      }
    }
  }

  /** Returns the inode's problems and resets for the next inode. */
  end(inode: model.Inode): readonly Problem[] {
    const problems = this.#problems;
    const compare = (field: string, recorded: number | undefined, found: number) => {
      if ((recorded ?? 0) !== found)
        problems.push([`records ${recorded ?? 0} ${field}`, `${found}`]);
    };
    compare("attributes", inode.xattrCount, this.#count);
    compare("bytes of attributes", inode.xattrBytes, this.#bytes);
    compare("as its ACL flags", inode.acl, this.#aclFlags);
    const mode = this.#modeOf?.(inode.mode) ?? inode.mode;
    if (mode !== inode.mode) {
      problems.push([
        `has mode ${inode.mode.toString(8)}`,
        `${mode.toString(8)}, matching its ACL`,
      ]);
    }
    this.#count = this.#bytes = this.#aclFlags = 0;
    this.#problems = [];
    this.#modeOf = undefined;
    return problems;
  }
}
