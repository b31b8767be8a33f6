<?php
// Uses and clears Laravel's cache in database 1. The arguments are a host and a port.
foreach (['Cache', 'Redis'] as $component) {
    if (!extension_loaded('redis') || !@include_once "Illuminate/$component/autoload.php") {
        exit(3);
    }
}
require __DIR__ . '/expect.php';

$server = ['host' => $argv[1], 'port' => $argv[2], 'database' => 1];
$redis = new Illuminate\Redis\RedisManager(null, 'phpredis', ['cache' => $server]);
$cache = new Illuminate\Cache\Repository(new Illuminate\Cache\RedisStore($redis, 'app', 'cache'));

expect(true, $cache->put('user', ['name' => 'ada'], 600));
expect(['name' => 'ada'], $cache->get('user'));
expect(true, $cache->add('visits', 1, 600));
expect(false, $cache->add('visits', 5, 600));
expect(2, $cache->increment('visits'));
expect(['visits' => '2', 'absent' => null], $cache->many(['visits', 'absent']));
$lock = $cache->lock('lock', 600);
expect(true, $lock->get());
expect(false, $cache->lock('lock', 600)->get());
expect(true, $lock->release());

expect(true, $cache->tags(['people', 'authors'])->put('ada', 'a', 600));
expect(true, $cache->tags(['people'])->forever('bob', 'b'));
expect('a', $cache->tags(['people', 'authors'])->get('ada'));
expect(true, $cache->tags('authors')->flush());
expect(null, $cache->tags(['people', 'authors'])->get('ada'));
expect('b', $cache->tags(['people'])->get('bob'));

$throttle = fn () => $redis->connection('cache')->throttle('api')->allow(2)->every(3600)->block(0)->then(fn () => true, fn () => false);
expect([true, true, false], [$throttle(), $throttle(), $throttle()]);

expect(true, $cache->putMany(['a' => 1, 'b' => 2], 600));
expect(['a' => '1', 'b' => '2'], $cache->many(['a', 'b']));

$funnel = fn ($inside) => $redis->connection('cache')->funnel('jobs')->limit(2)->block(0)->then($inside, fn () => 'full');
expect('full', $funnel(fn () => $funnel(fn () => $funnel(fn () => 'third'))));
expect('second', $funnel(fn () => $funnel(fn () => 'second')));

expect(true, $cache->clear());
expect(null, $cache->get('user'));
