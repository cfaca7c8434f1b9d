<?php
/**
 * Runs statements in WooCommerce's own transaction, then its work at the end of a request, then one more statement.
 * Returns whether WooCommerce has reported the transaction as stored, how often haproof has noted a use of the handle,
 * and the result of the last statement.
 */

use Automattic\WooCommerce\Internal\BatchProcessing\BatchProcessingController;
use Automattic\WooCommerce\Internal\DataStores\Orders\DataSynchronizer;
use Automattic\WooCommerce\Internal\Utilities\DatabaseTransaction;

[$statements, $last] = $arguments;
$result = DatabaseTransaction::run(fn() => array_map([$wpdb, 'query'], $statements));
wc_get_container()->get(BatchProcessingController::class)->enqueue_processor(DataSynchronizer::class);
do_action('shutdown');
return [!is_wp_error($result), did_action('haproof_database_handle'), $wpdb->query($last)];
