/** Makes the errors of the SDK name the caller's paths, as text. */
import { reworded, withoutInodes } from "../lib/error-paths.ts";
import { decodeMessage } from "../lib/codec/names-in-text.ts";
import { fromText } from "./path-names.ts";

/** Returns an error message as users see it. `path` is text. */
export function messageAt(message: string, path?: string): string {
  return decodeMessage(withoutInodes(message, path && fromText(path)));
}

export function errorAt<T>(thrown: T, path?: string) {
  return reworded(thrown, (message) => messageAt(message, path));
}

/**
 * Returns a view of an object whose methods, including asynchronous generators, fail with
 * `errorAt`.
 * @param fixedPath Default: the first argument of each call, if it is a path.
 */
export function withPathErrors<T extends object>(object: T, fixedPath?: string): T {
  return new Proxy(object, {
    get(target, key) {
      const member: unknown = Reflect.get(target, key);
      if (typeof member !== "function" || key === "constructor") return member;
      return (...args: unknown[]) => {
        const [first] = args;
        const rethrow = (thrown: unknown): never => {
          const isPath = typeof first === "string" && first.startsWith("/");
          throw errorAt(thrown, fixedPath ?? (isPath ? first : undefined));
        };
        const result: unknown = Reflect.apply(member, target, args);
        if (result instanceof Promise) return result.catch(rethrow);
        return isAsyncGenerator(result) ? catching(result, rethrow) : result;
      };
    },
  });
}

function isAsyncGenerator(value: unknown): value is AsyncGenerator {
  return Object.prototype.toString.call(value) === "[object AsyncGenerator]";
}

async function* catching(items: AsyncGenerator, rethrow: (thrown: unknown) => never) {
  try {
    yield* items;
  } catch (thrown) {
    rethrow(thrown);
  }
}
