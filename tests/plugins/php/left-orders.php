<?php
/** Saves orders as a killed load test leaves them, with these e-mail addresses. */

[$addresses] = $arguments;
foreach ($addresses as $address) {
    $order = new WC_Order();
    $order->set_props(['billing_last_name' => 'haproof', 'billing_email' => $address]);
    $order->save();
    wp_cache_flush_runtime();
}
return null;
