<?php
/** Saves a product with the given stock, which customers can order without paying; returns it and the checkout. */

[$stock] = $arguments;
update_option('woocommerce_coming_soon', 'no');
update_option('woocommerce_cod_settings', ['enabled' => 'yes', 'enable_for_virtual' => 'yes']);
$product = new WC_Product_Simple();
$product->set_props([
    'name' => 'Plums', 'regular_price' => '3', 'virtual' => true, 'manage_stock' => true, 'stock_quantity' => $stock,
]);
return [$product->save(), wc_get_checkout_url()];
