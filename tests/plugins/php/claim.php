<?php
/** After a pause, makes a number of claims in Action Scheduler. Returns the ids of their actions. */

[$claims, $size] = $arguments;
echo "paused\n";
fgets(STDIN);
$claim = fn() => ActionScheduler::store()->stake_claim($size)->get_actions();
return array_merge(...array_map($claim, range(1, $claims)));
