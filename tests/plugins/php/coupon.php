<?php
/** Saves a coupon with the given limits, and returns its code. */

[$limits] = $arguments;
$coupon = new WC_Coupon();
$coupon->set_props(['code' => uniqid(), 'amount' => '1'] + $limits);
$coupon->save();
return $coupon->get_code();
