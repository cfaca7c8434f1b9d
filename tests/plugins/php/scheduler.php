<?php
/** Adds a number of actions to Action Scheduler. Without one, runs actions after a pause, and returns their numbers. */

if ($arguments) {
    return array_map(fn($number) => as_enqueue_async_action('count_plums', [$number]), range(1, $arguments[0]));
}
$numbers = [];
add_action('count_plums', function (int $number) use (&$numbers): void {
    $numbers[] = $number;
});
add_filter('action_scheduler_queue_runner_concurrent_batches', fn() => 10);
add_filter('action_scheduler_queue_runner_batch_size', fn() => 3); // for many claims
add_filter('action_scheduler_queue_runner_time_limit', fn() => 600);
echo "paused\n";
fgets(STDIN);
ActionScheduler::runner()->run();
return $numbers;
