// The interface of `dynamo.js`. The manual's JavaScript page explains it with examples.

/** A key. Results have a `Uint8Array` only for a key that is not valid UTF-8. */
export type Key = string | Uint8Array;
export type Term = string | number | bigint;
/** Combines the values of two or more siblings. It must not depend on their order. */
export type Merge<T> = (values: T[]) => T;

export class DynamoError extends Error {
  /** A node's error code, or "conflict", "undecodable" or "unreachable". */
  readonly code: string;
  /** The HTTP status, or 0 if the error does not come from a response. */
  readonly status: number;
  /** If false, the write may have taken effect, or may still do so. */
  readonly definite: boolean;
}

export interface ClientOptions {
  user?: string;
  password?: string;
  /** The time limit of each request, including failover. The default is 10. */
  timeoutS?: number;
  /** Also retry writes of unknown outcome outside consistent buckets. The default is false. */
  retryWrites?: boolean;
  /** How many watches per host keep their connection, over all tabs. The default is 3. */
  maxStreams?: number;
}

export class Client {
  /** Takes the URL of a node, or several as an array or separated by commas. */
  constructor(urls: string | readonly string[], options?: ClientOptions);
  bucket<T = any>(name: string, options?: { type?: string; merge?: Merge<T> }): Bucket<T>;
}

/** One sibling as the HTTP API returns it. */
export interface Entry {
  value?: string;
  value_base64?: string;
  content_type: string;
  content_encoding?: string;
  meta?: Record<string, string>;
  indexes?: [name: string, term: string][];
  links?: [string, string, string][];
  ttl_s: number;
  modified_at_ms: number;
}

export interface Found<T> {
  readonly exists: boolean;
  /** The value, with siblings merged. Throws a "conflict" error if there is no `merge`. */
  readonly value: T | undefined;
  /** The value of each sibling, oldest first and without concurrent deletes. */
  readonly values: T[];
  readonly entries: Entry[];
  /** The key has a value, but another client has deleted it concurrently. */
  readonly hasConcurrentDelete: boolean;
  /** A write with this context replaces exactly these values. */
  readonly context: string;
  /** The seconds until the last sibling expires, if all do. */
  readonly ttlS: number | undefined;
  /** False if only stand-ins responded, which may lack older values. */
  readonly reachedPrimary: boolean;
}

export interface WriteOptions {
  /** The seconds until the value expires, or 0 for never. */
  ttlS?: number;
  /** Secondary index terms, such as `{ user_bin: "ann" }`. */
  indexes?: Record<string, Term | Term[]>;
}

export interface PutOptions extends WriteOptions {
  context?: string;
  /** Write only if the key has no value. */
  ifNoneMatch?: boolean;
  /** What to keep of the replaced values: "all", or "ttl", "indexes", "metadata" and "links". */
  keep?: string | readonly string[];
}

export interface UpdateOptions<T> extends WriteOptions {
  /** Keeps the key writable in a network partition. Without it, an update needs a majority. */
  merge?: Merge<T>;
  /** Requires a majority even with `merge`, which then merges only what other writes have left. */
  conditional?: boolean;
  /** The time after which no further attempt starts. The default is 30. */
  retryS?: number;
}

export interface RangeOptions<T> {
  prefix?: Key;
  /** The lowest key or term, inclusive, also with `reverse`. */
  start?: Key | Term;
  /** The highest key or term, inclusive. */
  end?: Key | Term;
  /** The secondary index whose terms the bounds refer to. */
  index?: string;
  reverse?: boolean;
  limit?: number;
  merge?: Merge<T>;
}

export interface WatchStatus {
  /** The watch has yielded the state of every key that it can read. */
  isSynced: boolean;
  isReconnecting: boolean;
  /** The nodes that the watch's node cannot reach. Their writes appear after healing. */
  unreachable: string[];
  /** Why the watch is reconnecting or cannot list its prefix. */
  error?: string;
  /** The keys that cannot be read at present, with the reasons. */
  keyErrors: Record<string, string>;
}

export interface WatchOptions<T> {
  prefix?: Key;
  /** Up to 256 keys, instead of a prefix. */
  keys?: readonly Key[];
  /** Aborting ends the loop without an error. */
  signal?: AbortSignal;
  onStatus?: (status: WatchStatus) => void;
  merge?: Merge<T>;
}

export interface Bucket<T> {
  get(key: Key, options?: { merge?: Merge<T> }): Promise<Found<T>>;
  /** Replaces the values that `context` covers. Without one, the bucket's policy applies. */
  put(key: Key, value: T, options?: PutOptions): Promise<void>;
  /**
   * Reads the value, calls `change`, and writes and returns the result unless it is undefined.
   * `change` may be called several times.
   */
  update(
    key: Key,
    change: (value: T | undefined) => T | undefined | Promise<T | undefined>,
    options?: UpdateOptions<T>,
  ): Promise<T | undefined>;
  /** Deletes the values that `context` covers or, without a context, all current values. */
  delete(key: Key, options?: { context?: string }): Promise<void>;
  /** Yields existing keys in order. Pass `Key` as `K` if some keys are not UTF-8. */
  range<K extends Key = string>(options?: RangeOptions<T>): AsyncGenerator<[K, Found<T>], void>;
  /** Yields each key's current state, and then each new one. */
  watch<K extends Key = string>(options: WatchOptions<T>): AsyncGenerator<[K, Found<T>], void>;
}
