// Tests the `pulsar-flex` client against `pelton serve`: each ack is answered, and unacked messages are redelivered.
//
//     flex.js HOST:PORT ADMIN
const assert = require('node:assert');
const { Producer, Consumer, logLevel } = require('pulsar-flex');

const common = {
  topic: `persistent://public/default/flex-${Date.now()}`,
  discoveryServers: [process.argv[2]],
  logLevel: logLevel.ERROR,
};

// Unloads the topic, and waits until producer and consumer are on its owner's port.
async function unload() {
  const path = `${process.argv[3]}/admin/v2/${common.topic.replace('://', '/')}`;
  assert((await fetch(`${path}/unload`, { method: 'PUT' })).ok);
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, 50));
    const { publishers, subscriptions, pelton } = await (await fetch(`${path}/stats`)).json();
    if (publishers.length && subscriptions.s.consumers.length && !pelton.clientsThroughMesh) return;
  }
}

async function main() {
  const consumer = new Consumer({
    ...common, subscription: 's', subType: Consumer.SUB_TYPES.SHARED, consumerName: 'c',
  });
  const producer = new Producer({ ...common, producerAccessMode: Producer.ACCESS_MODES.SHARED });
  await consumer.subscribe();
  await producer.create();
  for (let i = 0; i < 5; i++) {
    await producer.sendMessage({ payload: `${i}`, properties: { i: `${i}` } });
  }
  await producer.sendBatch({ messages: [5, 6, 7, 8, 9].map((i) => ({ payload: `${i}`, properties: { i: `${i}` } })) });
  const got = [];
  let afterUnload;
  await new Promise((resolve, reject) => {
    setTimeout(() => reject(new Error(`got ${got} only`)), 60000).unref();
    consumer.run({
      autoAck: false,
      onMessage: async ({ message, properties, redeliveryCount, ack }) => {
        assert.strictEqual(`${message}`, properties.i);
        if (properties.i === '3' && redeliveryCount === 0) {
          await ack({ type: Consumer.ACK_TYPES.NEGATIVE });
          return;
        }
        await ack();
        got.push(Number(properties.i));
        if (got.length === 10) resolve();
        if (got.length === 11) afterUnload();
      },
    });
  });
  assert.deepStrictEqual([...got].sort(), [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
  assert.notDeepStrictEqual(got, [...got].sort(), 'the one that was given back comes later');
  await unload();
  const came = new Promise((resolve) => { afterUnload = resolve; });
  await producer.sendMessage({ payload: '10', properties: { i: '10' } });
  await came;
  assert.strictEqual(got[10], 10);
  await consumer.unsubscribe();
  await producer.close();
  console.log('ok   ten messages, each ack answered, one given back; one more after an unload');
}

main().then(() => process.exit(0), (error) => {
  console.log('FAIL', error);
  process.exit(1);
});
