<?php

// A Laravel application whose locks have a connection of their own. applications.py describes the protocol.

use Illuminate\Config\Repository;
use Illuminate\Console\Scheduling\Schedule;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Foundation\Application;
use Illuminate\Foundation\Exceptions\Handler;
use Illuminate\Queue\WorkerOptions;
use Lockd\Tests\Invoice;

error_reporting(E_ALL & ~E_DEPRECATED); // Debian's Laravel and Predis are older than its PHP.
require 'Illuminate/autoload.php';
require 'Predis/autoload.php';
require __DIR__ . '/Invoice.php';

[, $variant, $role, $dataPort, $lockPort] = $argv;
[$client, $use] = explode('/', $variant);

$app = new Application(sys_get_temp_dir());
$app->instance('env', 'production');
$app->instance('config', new Repository([
    'database' => ['redis' => [
        'client' => $client,
        'default' => ['host' => '127.0.0.1', 'port' => (int) $dataPort],
        'lockd' => ['host' => '127.0.0.1', 'port' => (int) $lockPort, 'database' => 1],
    ]],
    'cache' => ['default' => 'redis', 'prefix' => 'shop', 'stores' => [
        'redis' => ['driver' => 'redis', 'lock_connection' => 'lockd'],
        'lockd' => ['driver' => 'redis', 'connection' => 'lockd'],
    ]],
    'queue' => ['default' => 'redis', 'connections' => ['redis' => ['driver' => 'redis', 'queue' => 'default']]],
    'logging' => ['default' => 'errorlog', 'channels' => ['errorlog' => ['driver' => 'errorlog']]],
]));
$app->singleton(ExceptionHandler::class, Handler::class);
foreach (['Bus', 'Cache', 'Queue', 'Redis'] as $part) {
    $app->register("Illuminate\\$part\\{$part}ServiceProvider");
}
$app->boot();

if ($role === 'worker') {
    exit($app['queue.worker']->daemon('redis', 'default', new WorkerOptions(sleep: 0.05, timeout: 0)));
}

$work = fn () => (new Invoice())->handle() ?? true;
$event = (new Schedule())->useCache('lockd')->call($work)->name('invoices')->withoutOverlapping();

while (fgets(STDIN) !== false) {
    if ($use === 'unique') {
        Invoice::dispatch();
        $wentAhead = $app['redis']->llen('queues:default') > 0;
    } elseif ($use === 'schedule') {
        $wentAhead = $event->filtersPass($app) && $event->run($app);
    } else {
        $wentAhead = $app['cache']->lock('invoices', 600)->get($work);
    }
    echo json_encode($wentAhead ? 'went ahead' : 'skipped'), "\n";
}
