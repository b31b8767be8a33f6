<?php
// Uses Symfony Lock in database 1, and then clears that. The arguments are a host and a port.
if (!extension_loaded('redis') || !@include_once 'Symfony/Component/Lock/autoload.php') {
    exit(3);
}
require __DIR__ . '/expect.php';

$redis = new Redis();
$redis->connect($argv[1], $argv[2]);
$redis->select(1);
$locks = new Symfony\Component\Lock\LockFactory(new Symfony\Component\Lock\Store\RedisStore($redis));
$first = $locks->createLock('job');
$second = $locks->createLock('job');

expect(true, $first->acquire());
expect(false, $second->acquire());
expect(false, $second->acquireRead());
$first->refresh();
expect(true, $first->isAcquired());
$first->release();
expect(true, $first->acquireRead());
expect(true, $second->acquireRead());
expect(false, $locks->createLock('job')->acquire());
$first->release();
expect(true, $second->acquire());
$second->release();
expect(true, $redis->flushDB());
