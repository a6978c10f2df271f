/** The types of API calls. `Api` is generated from the OpenAPI description; see README.md. */

export type Method = 'get' | 'post' | 'patch' | 'delete';

/** Turns `bans/{subject}` into `bans/{}`, the type of a path that is built with `segment()`. */
type Unnamed<P> = P extends `${infer Head}{${string}}${infer Tail}`
  ? `${Head}{}${Unnamed<Tail>}`
  : P;

type Endpoints = {
  [P in keyof Api.paths as P extends `/api/v1/${infer Rest}` ? Unnamed<Rest> : never]: Api.paths[P];
};

type Operation<M extends Method, P> = P extends string
  ? Endpoints extends Record<P, Record<M, infer O>>
    ? O
    : never
  : never;
type Json<T> = T extends { content: { 'application/json': infer Content } } ? Content : null;
type Success<Responses> = Responses[keyof Responses & (200 | 201 | 202 | 204)];

/** `queryString()` omits a parameter that is null. */
type Omittable<Q> = { [K in keyof Q]: undefined extends Q[K] ? Q[K] | null : Q[K] };

/** The paths that have the method, relative to `/api/v1/`. */
export type Path<M extends Method> = {
  [P in keyof Endpoints]: Endpoints[P][M] extends undefined ? never : P;
}[keyof Endpoints];

export type Query<M extends Method, P> =
  Operation<M, P> extends { parameters: { query?: infer Q } }
    ? [Q] extends [undefined]
      ? {}
      : Omittable<Q>
    : never;

export type Body<M extends Method, P> =
  Operation<M, P> extends { requestBody: infer B } ? Json<B> : never;

export type Result<M extends Method, P> =
  Operation<M, P> extends { responses: infer R } ? Json<Success<R>> : never;

type FirstSegment<P> = P extends `${infer First}/${string}` ? First : P;

/** The paths whose operation takes the parameter `tenant`, or with `false`, those that refuse it. */
type PathByScope<IsScoped extends boolean> = {
  [M in Method]: {
    [P in Path<M>]: ('tenant' extends keyof Query<M, P> ? true : false) extends IsScoped
      ? P
      : never;
  }[Path<M>];
}[Method];

/** `tenants/{name}` takes the parameter only to be open to the tenant's own keys. */
type Mixed = Exclude<FirstSegment<PathByScope<true>> & FirstSegment<PathByScope<false>>, 'tenants'>;

/**
 * The first segments of the paths that concern the whole cluster. The console tells them apart by
 * nothing else, so a segment with both kinds of operations becomes a key that the list lacks.
 */
export type ClusterWide = FirstSegment<PathByScope<false>> | `only some of ${Mixed}`;

/**
 * Rejects the properties that `Known` lacks. TypeScript does so only in an object literal, and
 * would miss a renamed optional field in a variable or a spread.
 */
export type Exact<Given, Known> = Given & NoInfer<Record<Exclude<keyof Given, keyof Known>, never>>;

export type QueryCall<M extends Method> = <P extends Path<M>, Q extends Query<M, P>>(
  path: P,
  query?: Exact<Q, Query<M, P>>,
  signal?: AbortSignal,
) => Promise<Result<M, P>>;

export type BodyCall<M extends Method> = <
  P extends Path<M>,
  B extends Body<M, P>,
  Q extends Query<M, P>,
>(
  path: P,
  body?: Exact<B, Body<M, P>>,
  options?: { query?: Exact<Q, Query<M, P>>; signal?: AbortSignal },
) => Promise<Result<M, P>>;

declare global {
  type Maybe<T> = T | null | undefined;
  type Falsy = Maybe<false | 0 | ''>;

  interface Array<T> {
    /** The standard declaration does not know that `filter(Boolean)` narrows. */
    filter(predicate: BooleanConstructor): Exclude<T, Falsy>[];
  }
}
