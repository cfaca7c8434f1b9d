<?php
/** Copies the newest order, with its customer, notes and finished jobs, until the shop has so many. Returns their number. */

[$total] = $arguments;
global $wpdb;
const FIRST_ID = 1000000, IDS_PER_ORDER = 100, ROWS_PER_STATEMENT = 200;
$order = wc_get_orders(['limit' => 1, 'orderby' => 'id', 'order' => 'DESC'])[0];
[$id, $email] = [$order->get_id(), $order->get_billing_email()];
$items = "SELECT order_item_id FROM {$wpdb->prefix}woocommerce_order_items WHERE order_id = $id";
$jobs = "SELECT action_id FROM {$wpdb->prefix}actionscheduler_actions WHERE args REGEXP '\\\\b$id\\\\b'";
// By table: the order's rows, and the columns with ids that each copy needs its own of.
$tables = [
    'posts' => ["ID = $id", 'ID'],
    'comments' => ["comment_post_ID = $id", 'comment_ID', 'comment_post_ID'],
    'commentmeta' => ["comment_id IN (SELECT comment_ID FROM $wpdb->comments WHERE comment_post_ID = $id)", 'meta_id', 'comment_id'],
    'wc_orders' => ["id = $id", 'id'],
    'wc_orders_meta' => ["order_id = $id", 'id', 'order_id'],
    'wc_order_addresses' => ["order_id = $id", 'id', 'order_id'],
    'wc_order_operational_data' => ["order_id = $id", 'id', 'order_id'],
    'woocommerce_order_items' => ["order_id = $id", 'order_item_id', 'order_id'],
    'woocommerce_order_itemmeta' => ["order_item_id IN ($items)", 'meta_id', 'order_item_id'],
    'wc_order_stats' => ["order_id = $id", 'order_id', 'customer_id'],
    'wc_order_product_lookup' => ["order_id = $id", 'order_item_id', 'order_id', 'customer_id'],
    'wc_customer_lookup' => ["email = '$email'", 'customer_id'],
    'actionscheduler_actions' => ["action_id IN ($jobs)", 'action_id'],
    'actionscheduler_logs' => ["action_id IN ($jobs)", 'log_id', 'action_id'],
];
$count = fn() => (int) $wpdb->get_var("SELECT COUNT(*) FROM {$wpdb->prefix}wc_orders");
$copies = $total - $count();
$originals = array_map(fn($name) => $wpdb->get_results("SELECT * FROM $wpdb->prefix$name WHERE {$tables[$name][0]}", ARRAY_A), array_keys($tables));
foreach (array_combine(array_keys($tables), $originals) as $name => $rows) {
    $values = [];
    for ($copy = 0; $copy < $copies; $copy++) {
        foreach ($rows as $row) {
            foreach (array_slice($tables[$name], 1) as $column) {
                $row[$column] = FIRST_ID + $copy * IDS_PER_ORDER + $row[$column] % IDS_PER_ORDER;
            }
            $own = [$email => "$copy.$email", $order->get_order_key() => "wc_order_$copy"];
            $quote = fn($value) => $value === null ? 'NULL' : "'" . esc_sql(strtr($value, $own)) . "'";
            $values[] = '(' . implode(',', array_map($quote, $row)) . ')';
        }
    }
    foreach (array_chunk($values, ROWS_PER_STATEMENT) as $chunk) {
        $wpdb->query("INSERT INTO $wpdb->prefix$name VALUES " . implode(',', $chunk)) || exit("$name: $wpdb->last_error");
    }
}
return $count();
