<?php
/** Number and address of each order that waits for its delivery, once for each of its lines with the product. */

[$product] = $arguments;
$rows = [];
foreach (wc_get_orders(['status' => 'processing', 'type' => 'shop_order', 'limit' => -1]) as $order) {
    foreach ($order->get_items() as $item) {
        if ($item->get_product_id() === $product && (float) $order->get_total() > 0) {
            $rows[] = [$order->get_id(), $order->get_billing_email()];
        }
    }
}
return $rows;
