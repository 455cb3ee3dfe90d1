// The namespaces and objects of the test of roles.

import { run } from './lab.mjs';

/** A namespace in which only the users with cluster-wide roles have rights. */
export const HIDDEN = 'vault7f3a';

/** The values of the Secret shop/keys: all that a text field or YAML would change. */
export const SECRET_VALUES = {
  binary: Buffer.from([0, 255, 13, 10, 128]),
  bom: Buffer.from('\ufeffé'),
  crlf: Buffer.from('one\r\ntwo\r\n'),
  empty: Buffer.alloc(0),
  lines: Buffer.from('\n  indented\n\nlast \n\n'),
  mixed: Buffer.from('one\r\ntwo\nthree\r'),
  password: Buffer.from('first'),
};

export const kubectl = command => run(`kubectl --kubeconfig admin.yaml ${command}`);

export const toData = values =>
  Object.fromEntries(Object.entries(values).map(([key, value]) => [key, Buffer.from(value).toString('base64')]));

export async function createObjects() {
  const object = (kind, namespace, name, rest) => ({ apiVersion: 'v1', kind, metadata: { namespace, name }, ...rest });
  const rules = [{ apiGroups: [''], resources: ['configmaps'], verbs: ['get', 'list', 'update'] }];
  const items = [
    ...['shop', 'blog', HIDDEN].flatMap(namespace => [
      object('Namespace', undefined, namespace),
      object('ConfigMap', namespace, 'texts', { data: { colour: 'red' } }),
      object('Service', namespace, 'front', { spec: { ports: [{ port: 80 }] } }),
    ]),
    object('Secret', 'shop', 'keys', { data: toData(SECRET_VALUES) }),
    object('Role', 'shop', 'texts', { apiVersion: 'rbac.authorization.k8s.io/v1', rules }),
  ];
  await run('skein kubeconfig > admin.yaml');
  await run(`echo '${JSON.stringify({ apiVersion: 'v1', kind: 'List', items })}' | kubectl --kubeconfig admin.yaml create -f -`);
}
