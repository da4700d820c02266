/**
 * The key that outlives the browser. It is in IndexedDB, which has a change on disk when it reports it: `localStorage` is
 * written seconds later, so a power cut could lose a login or undo a logout.
 */

const STORE = "keys";

/** Runs one transaction. @param {IDBTransactionMode} mode @param {(store: IDBObjectStore) => IDBRequest} act @returns {Promise<any>} */
function transact(mode, act) {
  return new Promise((resolve, reject) => {
    const opening = window.indexedDB.open("lineside");
    opening.onupgradeneeded = () => opening.result.createObjectStore(STORE);
    opening.onerror = () => reject(opening.error);
    opening.onsuccess = () => {
      const transaction = opening.result.transaction(STORE, mode, { durability: "strict" });
      const request = act(transaction.objectStore(STORE));
      transaction.oncomplete = () => resolve(request.result);
      transaction.onabort = () => reject(transaction.error);
      opening.result.close();
    };
  });
}

/** Empty if there is none, or if the browser allows no storage. @param {string} name @returns {Promise<string>} */
export const readKey = (name) => transact("readonly", (store) => store.get(name)).then((key) => key ?? "", () => "");

/** @param {string} name @param {string} key */
export const writeKey = (name, key) => transact("readwrite", (store) => store.put(key, name));

/** Another key stays: a panel returns to its own after an engineer's login. @param {string} name @param {string} key */
export async function deleteKey(name, key) {
  if (key && key === (await readKey(name))) await transact("readwrite", (store) => store.delete(name));
}
