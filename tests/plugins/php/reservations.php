<?php
/** Creates orders of a new product, and after a pause reserves their stock. Returns the errors that shoppers see. */

[$count] = $arguments;
$product = new WC_Product_Simple();
$product->set_props(['name' => 'Pears', 'regular_price' => '3', 'manage_stock' => true, 'stock_quantity' => $count]);
$product->save();
$orders = array_map(fn() => wc_create_order(), range(1, $count));
array_map(fn($order) => $order->add_product($product), $orders);
echo "paused\n";
fgets(STDIN);
$errors = [];
foreach ($orders as $order) {
    try {
        wc_reserve_stock_for_order($order);
    } catch (Exception $error) {
        $errors[] = $error->getMessage();
    }
}
return $errors;
