<?php

namespace Lockd\Tests;

use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Queue\ShouldBeUnique;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\Bus\Dispatchable;
use Illuminate\Queue\InteractsWithQueue;

// The work of application.php.
class Invoice implements ShouldQueue, ShouldBeUnique
{
    use Dispatchable;
    use InteractsWithQueue;
    use Queueable;

    public function handle(): void
    {
        app('redis')->rpush('started', 1);
        app('redis')->blpop(['gate'], 0);
        app('redis')->rpush('done', 1);
    }
}
